//! Enforces a CA's name constraints on URIs, which confine it to its SPIFFE trust domains (RFC 5280, 4.2.1.10).
//!
//! webpki rejects every URI below a CA with such a constraint. So it gets a copy of the CA's certificate without
//! them, and this module checks them on the path that webpki has found.

use x509_parser::extensions::{GeneralName, GeneralSubtree};

use crate::certificate::Certificate;
use crate::der;
use crate::rejection::Rejection;
use crate::version_1::Upgraded;

/// The encoded object identifier of the extension, 2.5.29.30.
const NAME_CONSTRAINTS: &[u8] = &[6, 3, 0x55, 0x1d, 0x1e];
/// The tag of a GeneralName that is a URI.
const URI_TAG: u8 = 0x86;
/// The number of the tag around a certificate's extensions.
const EXTENSIONS: u64 = 3;

/// Returns a copy of a CA's certificate without its constraints on URIs, or `None` if it has none.
pub(crate) fn without_uri_constraints(ca: &Certificate) -> Option<Upgraded> {
    if hosts(ca).iter().all(Vec::is_empty) {
        return None;
    }
    Upgraded::edited(&ca.der, |signed| {
        let mut fields = der::fields(signed)?;
        let extensions = der::fields(der::contents(fields.pop()?)?)?;
        let edited: Vec<Vec<u8>> = extensions.into_iter().map(without_uris).collect::<Option<_>>()?;
        let extensions = der::tagged(EXTENSIONS, &der::sequence(&[&edited.concat()]));
        Some(der::sequence(&[&fields.concat(), &extensions]))
    })
}

/// Returns an extension, without its URIs if it has the name constraints.
fn without_uris(extension: &[u8]) -> Option<Vec<u8>> {
    let mut fields = der::fields(extension)?;
    if fields.first() != Some(&NAME_CONSTRAINTS) {
        return Some(extension.to_vec());
    }
    let mut lists = Vec::new();
    for list in der::fields(der::contents(fields.pop()?)?)? {
        let mut subtrees = der::fields(list)?;
        subtrees.retain(|subtree| der::contents(subtree).and_then(<[u8]>::first) != Some(&URI_TAG));
        // The list is a sequence with a tag of its own: permitted or excluded.
        let mut edited = der::sequence(&subtrees);
        edited[0] = list[0];
        lists.extend(edited);
    }
    Some(der::sequence(&[&fields.concat(), &der::octets(&der::sequence(&[&lists]))]))
}

/// Checks the URIs of a certificate that `ca` has issued, directly or through other CAs.
pub(crate) fn check(ca: &Certificate, issued: &Certificate) -> Result<(), Rejection> {
    let [permitted, excluded] = hosts(ca);
    if permitted.is_empty() && excluded.is_empty() {
        return Ok(());
    }
    for uri in &issued.names.uris {
        let is_allowed = host_of(uri).is_some_and(|host| {
            let matches = |constraint: &String| match constraint.starts_with('.') {
                true => host.len() > constraint.len() && host.ends_with(constraint),
                false => host == *constraint,
            };
            (permitted.is_empty() || permitted.iter().any(matches)) && !excluded.iter().any(matches)
        });
        if !is_allowed {
            return Err(Rejection::Invalid(format!(
                "the name constraints of {ca} do not permit the URI {uri:?}"
            )));
        }
    }
    Ok(())
}

/// Returns the permitted and the excluded hosts, in lower case. A leading dot stands for all subdomains.
fn hosts(ca: &Certificate) -> [Vec<String>; 2] {
    let parsed = ca.parsed();
    let Ok(Some(constraints)) = parsed.name_constraints() else { return Default::default() };
    let host = |subtree: &GeneralSubtree<'_>| match subtree.base {
        GeneralName::URI(host) => Some(host.to_ascii_lowercase()),
        _ => None,
    };
    let lists = [&constraints.value.permitted_subtrees, &constraints.value.excluded_subtrees];
    lists.map(|list| list.iter().flatten().filter_map(host).collect())
}

/// Returns a URI's host in lower case. A URI with a user name has none, because parsers disagree on it.
fn host_of(uri: &str) -> Option<String> {
    let (_, rest) = uri.split_once(':')?;
    let authority =
        rest.strip_prefix("//")?.split(['/', '?', '#']).next().filter(|text| !text.contains('@'))?;
    authority.split(':').next().filter(|host| !host.is_empty()).map(str::to_ascii_lowercase)
}
