//! `quorate tls check`: explains a set of TLS files offline, with the code that members use.

use std::path::{Path, PathBuf};

use clap::{ArgGroup, Args, ValueEnum};
use quorate_ca::UnixTime;
use quorate_ca::certificate::{Certificate, Usage};
use quorate_ca::files::{TlsError, TlsFiles, at};
use quorate_ca::key_pair::{KeyPair, parse_chain};
use quorate_ca::member_names::MemberNames;
use quorate_ca::rejection::Rejection;
use quorate_ca::trust::{Remote, Trust};
use quorate_core::id::Timestamp;
use quorate_core::text::escape;
use serde::Serialize;

use crate::arguments::TlsArguments;
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// Explain certificates, keys and revocation lists, and check them as a member would.
///
/// Needs no cluster. Exits with code 1 if there is a problem. Without --certificate, --ca and --crl, checks the
/// files of --tls-cert and --tls-key.
#[derive(Args, Debug)]
#[command(group = ArgGroup::new("names").args(["cluster_name", "peer_names"]))]
pub struct CheckArguments {
    /// Certificate, followed by its intermediate CAs; or a key store.
    #[arg(long, alias = "cert", value_name = "FILE")]
    certificate: Option<PathBuf>,
    /// Private key of the certificate.
    #[arg(long, value_name = "FILE", requires = "certificate")]
    key: Option<PathBuf>,
    /// Trusted certificates: tls_peer_ca for a member, tls_client_ca for a client.
    #[arg(long, value_name = "FILE")]
    ca: Option<PathBuf>,
    /// Revocation lists (tls_crl).
    #[arg(long, value_name = "FILE")]
    crl: Option<PathBuf>,
    /// What the certificate is for. Default: member if it has a member's URI or --cluster-name or --peer-names is
    /// given, server with --host, and otherwise client.
    #[arg(long = "as", value_enum)]
    purpose: Option<Purpose>,
    /// The members' cluster_name. Default: quorate.
    #[arg(long)]
    cluster_name: Option<String>,
    /// The members' tls_peer_names.
    #[arg(long, value_name = "NAME,…", value_parser = peer_names)]
    peer_names: Option<MemberNames>,
    /// Host names and IP addresses for which the certificate must be valid.
    #[arg(long, value_delimiter = ',', value_name = "HOST,…")]
    host: Vec<String>,
    /// File with the password of key stores and encrypted keys.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
enum Purpose {
    /// Authenticates a client to members.
    Client,
    /// Authenticates a member to other members.
    Member,
    /// Authenticates a member to clients.
    Server,
}

#[derive(Debug, Default, Serialize)]
struct CheckJson {
    checked_as: Option<Purpose>,
    certificates: Vec<CertificateJson>,
    revocation_lists: Vec<ListJson>,
    warnings: Vec<String>,
    problems: Vec<String>,
}

#[derive(Debug, Serialize)]
struct CertificateJson {
    file: PathBuf,
    is_ca: bool,
    identities: Vec<String>,
    hosts: Vec<String>,
    expires_ms: i64,
}

#[derive(Debug, Serialize)]
struct ListJson {
    issuer: String,
    revoked: usize,
}

pub fn run(mut arguments: CheckArguments, tls: &TlsArguments, output: &Output) -> Outcome {
    if arguments.certificate.is_none() && arguments.ca.is_none() && arguments.crl.is_none() {
        let own = tls.tls_cert.clone().ok_or_else(|| Failure::usage("give --certificate, --ca or --crl"))?;
        (arguments.certificate, arguments.key) = (Some(own), tls.tls_key.clone());
    }
    let certificate = arguments.certificate.clone().unwrap_or_default();
    let mut files = TlsFiles {
        key: arguments.key.clone().unwrap_or_else(|| certificate.clone()),
        certificate,
        authorities: arguments.ca.clone(),
        revocations: arguments.crl.clone(),
        ..TlsFiles::default()
    };
    if let Some(path) = &arguments.password_file {
        let read = files.store_passwords.read_default(path);
        read.map_err(|error| Failure::usage(format!("cannot read the file of --password-file: {error}")))?;
    }
    let (trust, mut report) = (Trust::default().updated(&files, &files.read_trust()), CheckJson::default());
    if arguments.certificate.is_some()
        && let Err(error) = report.check_certificate(&arguments, &files, &trust)
    {
        report.problems.push(error.to_string());
    }
    report.add_trust(&trust);
    output.show(&report, |style| report.render(style))?;
    if report.problems.is_empty() { Ok(()) } else { Err(Failure::Silent(1)) }
}

impl CheckJson {
    fn check_certificate(
        &mut self,
        arguments: &CheckArguments,
        files: &TlsFiles,
        trust: &Trust,
    ) -> Result<(), TlsError> {
        let contents = files.read();
        let chain = parse_chain(files, &contents, &mut self.warnings)?;
        self.add_certificates(&files.certificate, &chain);
        if arguments.key.is_some() || files.has_key(&contents) {
            self.problems.extend(
                KeyPair::parse(files, &contents, &mut self.warnings).err().map(|error| error.to_string()),
            );
        } else {
            self.warnings.push("the private key was not checked: give --key".into());
        }
        if arguments.ca.is_none() {
            self.warnings.push("the issuer was not checked: give --ca".into());
        }
        self.warnings.extend(trust.pinned_ca_warning(&chain[0].der));
        let is_member = arguments.cluster_name.is_some()
            || arguments.peer_names.is_some()
            || MemberNames::of_cluster("*").check(&chain[0].names).is_ok();
        let purpose = match arguments.purpose {
            Some(purpose) => purpose,
            None if is_member => Purpose::Member,
            None if arguments.host.is_empty() => Purpose::Client,
            None => Purpose::Server,
        };
        self.checked_as = Some(purpose);
        verify(arguments, purpose, &chain, trust)
            .map_err(|rejection| at(&files.certificate, rejection.to_string()))
    }

    fn add_trust(&mut self, trust: &Trust) {
        let now = UnixTime::now();
        for (path, listed) in trust.files() {
            self.add_certificates(path, listed);
            let unusable =
                listed.iter().filter_map(|one| one.check_time(now).and(trust.revocations.check(one)).err());
            self.warnings.extend(unusable.map(|rejection| at(path, rejection.to_string()).to_string()));
        }
        let lists = trust.revocations.lists();
        self.revocation_lists.extend(
            lists.map(|list| ListJson { issuer: list.issuer_name.clone(), revoked: list.serials.len() }),
        );
        self.warnings.extend(trust.warnings.iter().cloned());
        if trust.has_overdue_list(now) {
            self.warnings.push("a revocation list is overdue for an update, and stays in force".into());
        }
        self.warnings.sort();
        self.warnings.dedup();
        self.problems.extend(trust.errors.iter().chain(&trust.problems).map(ToString::to_string));
    }

    fn add_certificates(&mut self, file: &Path, certificates: &[Certificate]) {
        self.certificates.extend(certificates.iter().map(|Certificate { names, is_ca, .. }| {
            CertificateJson {
                file: file.into(),
                is_ca: *is_ca,
                identities: names
                    .identities()
                    .iter()
                    .map(|own| format!("{}:{}", own.scheme, own.id))
                    .collect(),
                hosts: names.endpoints(),
                expires_ms: names.valid.1 * 1000,
            }
        }));
    }

    fn render(&self, style: &Style) -> String {
        let mut blocks = Vec::new();
        for CertificateJson { file, is_ca, identities, hosts, expires_ms } in &self.certificates {
            let mut facts =
                vec![(if *is_ca { "CA" } else { "certificate" }, Cell::text(file.to_string_lossy()))];
            facts.extend(identities.iter().map(|identity| ("identity", Cell::text(identity))));
            facts.extend(hosts.iter().map(|host| ("host", Cell::text(host))));
            facts.push(("expires", Cell::text(Timestamp(*expires_ms).in_utc())));
            blocks.push(Table::facts(style, &facts));
        }
        for ListJson { issuer, revoked } in &self.revocation_lists {
            blocks.push(Table::facts(
                style,
                &[("list of", Cell::text(issuer)), ("revoked", Cell::text(revoked.to_string()))],
            ));
        }
        let warnings =
            self.warnings.iter().map(|warning| format!("{} {}", style.warn("warning:"), escape(warning)));
        let problems =
            self.problems.iter().map(|problem| format!("{} {}", style.bad("problem:"), escape(problem)));
        let verdict = self.problems.is_empty().then(|| {
            match self.checked_as.and_then(|purpose| purpose.to_possible_value()) {
                Some(purpose) => style.good(&format!("no problems found for a {}", purpose.get_name())),
                None => style.good("no problems found"),
            }
        });
        blocks.push(warnings.chain(problems).chain(verdict).collect::<Vec<_>>().join("\n"));
        blocks.join("\n\n")
    }
}

fn verify(
    arguments: &CheckArguments,
    purpose: Purpose,
    chain: &[Certificate],
    trust: &Trust,
) -> Result<(), Rejection> {
    let (leaf, now) = (&chain[0], UnixTime::now());
    if let Some(host) = arguments.host.iter().find(|host| !leaf.covers(host.trim())) {
        return Err(Rejection::Invalid(format!("{leaf} is not valid for the host {host}")));
    }
    let of_cluster = || MemberNames::of_cluster(arguments.cluster_name.as_deref().unwrap_or("quorate"));
    let names = arguments.peer_names.clone().unwrap_or_else(of_cluster);
    let encoded: Vec<_> = chain.iter().map(|certificate| certificate.der.clone()).collect();
    let (verdict, usages) = match purpose {
        Purpose::Client => (trust.verify(&Remote::Client, &encoded, now), &[Usage::Client][..]),
        Purpose::Member => (trust.verify_member(&encoded, &names, now), &[Usage::Client, Usage::Server][..]),
        Purpose::Server => (trust.verify_server(&encoded, now), &[Usage::Server][..]),
    };
    if arguments.ca.is_some() || !matches!(verdict, Err(Rejection::UnknownIssuer(_))) {
        return verdict;
    }
    usages.iter().try_for_each(|usage| leaf.check_leaf(*usage))?;
    leaf.check_time(now).and(trust.revocations.check(leaf))
}

fn peer_names(text: &str) -> Result<MemberNames, String> {
    if text == "*" { Ok(MemberNames::any()) } else { MemberNames::parse(text) }
}
