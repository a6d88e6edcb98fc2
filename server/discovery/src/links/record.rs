//! A link as it stands in the tree, and how it does: JSON, so that `quorate get` shows it.
//!
//! ```text
//!   /quorate/links/<name>            a [`Link`]
//!                       /standing    its [`Standing`]; the leader writes it when it changes
//! ```

use http::Uri;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::id::Zxid;
use quorate_core::pem::{CERTIFICATE, why_not};
use quorate_core::registry::layout::LINKS;
use quorate_core::registry::names::check_label;
use rustls::RootCertStore;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde::{Deserialize, Serialize};

/// Members of the other cluster that a link names.
const ENDPOINTS_MAX: usize = 32;
/// Bytes of a link's authorities.
const AUTHORITIES_BYTES_MAX: usize = 256 * 1024;

/// The way to another cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Link {
    /// What this cluster calls the other one. The node's name, not part of its data.
    #[serde(skip)]
    pub name: String,
    /// The transaction that wrote it last: whoever writes it again wants it to begin again.
    #[serde(skip)]
    pub changed: Zxid,
    /// Client addresses there, with `http://` or `https://` before.
    pub endpoints: Vec<String>,
    /// What the other cluster calls this one.
    pub own_name: String,
    /// PEM; empty: those that this cluster believes.
    pub authorities: String,
    /// In the certificates there; empty: the endpoint's host.
    pub server_name: String,
}

impl Link {
    /// Checks what somebody wrote, and completes its endpoints.
    ///
    /// # Errors
    /// `BadArguments` or `TooLarge`, naming the field.
    pub fn complete(mut self) -> Result<Link, Error> {
        check_label("link.name", &self.name)?;
        check_label("link.own_name", &self.own_name)?;
        if self.name == self.own_name {
            return Err(bad(format!(
                "link.own_name: {} is what this cluster calls the other one; give each a name of its own",
                self.name
            )));
        }
        if self.endpoints.is_empty() || self.endpoints.len() > ENDPOINTS_MAX {
            let count = self.endpoints.len();
            return Err(bad(format!("link.endpoints: {count}, must be 1 to {ENDPOINTS_MAX}")));
        }
        if self.authorities.len() > AUTHORITIES_BYTES_MAX {
            let detail = format!(
                "bytes of link.authorities: {}, at most {AUTHORITIES_BYTES_MAX}",
                self.authorities.len()
            );
            return Err(Error::new(ErrorKind::TooLarge, detail));
        }
        self.believed()?;
        let is_encrypted = !self.authorities.is_empty() || !self.server_name.is_empty();
        let scheme = if is_encrypted { "https" } else { "http" };
        for endpoint in &mut self.endpoints {
            if !endpoint.contains("://") {
                *endpoint = format!("{scheme}://{endpoint}");
            }
            let uri: Option<Uri> = endpoint.parse().ok();
            let is_complete = uri.is_some_and(|uri| {
                matches!(uri.scheme_str(), Some("http" | "https"))
                    && uri.port().is_some()
                    && uri.path() == "/"
            });
            if !is_complete {
                return Err(bad(format!(
                    "link.endpoints: {endpoint:?} is not HOST:PORT or https://HOST:PORT"
                )));
            }
            if is_encrypted && endpoint.starts_with("http://") {
                return Err(bad(format!(
                    "link.endpoints: {endpoint} is plain text, and the link has names for TLS"
                )));
            }
        }
        Ok(self)
    }

    /// The authorities of its own, if it has any.
    ///
    /// # Errors
    /// `BadArguments` says what the text is instead.
    pub fn believed(&self) -> Result<Option<RootCertStore>, Error> {
        if self.authorities.is_empty() {
            return Ok(None);
        }
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_slice_iter(self.authorities.as_bytes()) {
            let certificate = certificate.map_err(|error| bad(format!("link.authorities: {error}")))?;
            roots.add(certificate).map_err(|error| bad(format!("link.authorities: {error}")))?;
        }
        match roots.is_empty() {
            true => {
                let why = why_not("FILE", self.authorities.as_bytes(), CERTIFICATE);
                Err(bad(format!("link.authorities {why}")))
            }
            false => Ok(Some(roots)),
        }
    }

    /// Its node.
    pub fn path(&self) -> String {
        format!("{LINKS}/{}", self.name)
    }

    /// The node that says how it does.
    pub fn standing_path(&self) -> String {
        format!("{}/standing", self.path())
    }
}

/// Whether the other cluster answers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// No leader has tried yet.
    #[default]
    New,
    /// It does.
    Connected,
    /// It does not, or not with a quorum.
    Silent,
    /// It does, but the link is wrong.
    Refused,
}

/// How a link does.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Standing {
    /// Whether the other cluster answers.
    pub state: State,
    /// Since when, by this cluster's time.
    pub since_ms: i64,
    /// The member there that answered last.
    pub endpoint: String,
    /// What is wrong, and what to do.
    pub problem: String,
    /// The other cluster's id, once it has said it: no other may answer in its place.
    pub cluster: String,
}

fn bad(detail: String) -> Error {
    Error::new(ErrorKind::BadArguments, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_a_link_lacks_is_named() {
        let link = Link {
            name: "west".into(),
            own_name: "east".into(),
            endpoints: vec!["a:7400".into(), "http://[::1]:7400".into()],
            ..Link::default()
        };
        let complete = link.clone().complete().expect("a good one");
        assert_eq!(complete.endpoints, ["http://a:7400", "http://[::1]:7400"]);
        let encrypted =
            Link { server_name: "west.example".into(), endpoints: vec!["a:1".into()], ..link.clone() };
        assert_eq!(encrypted.complete().expect("a good one").endpoints, ["https://a:1"]);
        for (bad, said) in [
            (Link { name: "West".into(), ..link.clone() }, "link.name"),
            (Link { own_name: "west".into(), ..link.clone() }, "own_name: west"),
            (Link { endpoints: Vec::new(), ..link.clone() }, "link.endpoints: 0"),
            (Link { endpoints: vec!["a".into()], ..link.clone() }, "HOST:PORT"),
            (Link { endpoints: vec!["ftp://a:1".into()], ..link.clone() }, "HOST:PORT"),
            (Link { authorities: "hello".into(), ..link.clone() }, "no PEM file"),
            (Link { server_name: "w".into(), ..link.clone() }, "plain text"),
        ] {
            let error = bad.complete().expect_err(said);
            assert!(error.detail.contains(said), "{error}");
        }
    }
}
