//! `quorate tls`: a CA for teams that have none, and an offline check of any TLS files.

mod check;
mod renew;
mod renewals;
mod revoke;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_ca::{CaError, CertificateAuthority, Owner, Pair};
use quorate_core::registry::ServiceName;
use serde::Serialize;

use crate::arguments::TlsArguments;
use crate::failure::{Failure, Outcome};
use crate::home::expand_home;
use crate::output::Output;
use crate::output::table::{Cell, Table};
use crate::values::{parse_member_id, read_text};

/// Create a CA, and create, renew, revoke and check TLS certificates.
#[derive(Debug, Subcommand)]
pub enum TlsCommand {
    CreateCa(CreateCaArguments),
    CreateCert(CreateCertArguments),
    Renew(renew::RenewArguments),
    Revoke(revoke::RevokeArguments),
    Check(check::CheckArguments),
}

/// Create a CA: the certificate ca.pem, for all members and clients, and the signing key ca-key.pem.
///
/// Anyone who has ca-key.pem can impersonate any member or client. Do not store it on the members.
#[derive(Args, Debug)]
pub struct CreateCaArguments {
    /// Name in the CA certificate.
    #[arg(long, default_value = "Quorate authority")]
    name: String,
    /// Validity period in days.
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Output directory.
    #[arg(long, default_value = ".", value_parser = directory)]
    dir: PathBuf,
}

/// Create a certificate and private key, signed by the CA in --dir.
#[derive(Args, Debug)]
pub struct CreateCertArguments {
    #[command(subcommand)]
    owner: OwnerArguments,
    /// Validity period in days.
    #[arg(long, global = true, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Directory that contains ca.pem and ca-key.pem, and receives the new files.
    #[arg(long, global = true, default_value = ".", value_parser = directory)]
    dir: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
enum OwnerArguments {
    /// Create a member certificate, which authenticates the member to its peers.
    Member {
        /// Id of the member (member_id).
        #[arg(value_parser = parse_member_id)]
        id: u64,
        /// Host names and IP addresses at which clients reach the member, comma-separated.
        #[arg(long, value_delimiter = ',', required = true, value_name = "HOST,…")]
        host: Vec<String>,
        /// Name of the cluster (cluster_name).
        #[arg(long, default_value = "quorate")]
        cluster_name: String,
    },
    /// Create a client certificate for an application or user.
    Client {
        /// Name of the client, as used in ACLs and roles.
        name: String,
    },
    /// Create a certificate for a cluster operator.
    Operator {
        /// Name of the operator, as used in roles.
        name: String,
    },
    /// Create a certificate for a service's instances, with which they accept and make mutual TLS connections.
    Service {
        /// Service, as NAME or NAMESPACE/NAME.
        name: ServiceName,
    },
}

/// The JSON summary of the created or renewed files.
#[derive(Debug, Serialize)]
struct FilesJson {
    certificate: PathBuf,
    key: PathBuf,
    /// The identity that the certificate authenticates. Absent for a CA, and after a renewal.
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
}

pub fn run(command: TlsCommand, tls: &TlsArguments, output: &Output) -> Outcome {
    let (created, pair) = match command {
        TlsCommand::Revoke(arguments) => return revoke::run(arguments, output),
        TlsCommand::Renew(arguments) => return renew::run(arguments, output),
        TlsCommand::Check(arguments) => return check::run(arguments, tls, output),
        TlsCommand::CreateCa(arguments) => {
            let (_, own) = CertificateAuthority::create(&arguments.name, arguments.days).map_err(failure)?;
            (files(&arguments.dir, "ca"), own)
        }
        TlsCommand::CreateCert(arguments) => {
            let (name, owner) = match arguments.owner {
                OwnerArguments::Member { id, host, cluster_name } => {
                    (format!("member-{id}"), Owner::Member { cluster: cluster_name, id, hosts: host })
                }
                OwnerArguments::Client { name } => (name.clone(), Owner::Client(name)),
                OwnerArguments::Operator { name } => (name.clone(), Owner::Operator(name)),
                OwnerArguments::Service { name } => (name.host(), Owner::Service(name)),
            };
            let pair = load_ca(&arguments.dir)?.issue(&owner, arguments.days);
            (
                FilesJson { identity: Some(owner.uri()), ..files(&arguments.dir, &name) },
                pair.map_err(failure)?,
            )
        }
    };
    if created.identity.is_some() && created.certificate.exists() {
        return Err(Failure::other(format!("{}: the file exists", created.certificate.display()))
            .with_hint("to replace a certificate and keep its names, use `quorate tls renew`; for other names, or after a \
                 revocation, first move the certificate and its key away"));
    }
    if let Some(directory) = created.key.parent() {
        std::fs::create_dir_all(directory)?;
    }
    pair.write(&created.certificate, &created.key)?;
    output.show(&created, |style| {
        let mut facts = vec![
            ("certificate", Cell::text(created.certificate.to_string_lossy())),
            ("key", Cell::text(created.key.to_string_lossy())),
        ];
        if let Some(identity) = &created.identity {
            facts.push(("identity", Cell::text(identity)));
        }
        Table::facts(style, &facts)
    })
}

fn directory(text: &str) -> Result<PathBuf, String> {
    expand_home(Path::new(text)).map_err(|failure| failure.to_string())
}

fn load_ca(directory: &Path) -> Outcome<CertificateAuthority> {
    let ca = files(directory, "ca");
    CertificateAuthority::load(&Pair { certificate: read(&ca.certificate)?, key: read(&ca.key)? })
        .map_err(failure)
}

fn files(directory: &Path, name: &str) -> FilesJson {
    FilesJson {
        certificate: directory.join(format!("{name}.pem")),
        key: directory.join(format!("{name}-key.pem")),
        identity: None,
    }
}

fn read(path: &Path) -> Outcome<String> {
    read_text(path).map_err(|failure| {
        failure.with_hint("create a CA with `quorate tls create-ca`, or select its directory with --dir")
    })
}

fn failure(error: CaError) -> Failure {
    Failure::usage(error.to_string())
}

#[cfg(test)]
mod tests {
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt;

    use clap::Parser;

    use crate::command_line::Arguments;
    use crate::output::{Format, Output};

    #[test]
    fn a_file_name_that_json_cannot_hold_is_an_error() {
        let document = super::files(OsStr::from_bytes(b"\xff").as_ref(), "ca");
        assert!(Output::new(Format::Json).json_line(&document).is_err());
    }

    #[test]
    fn an_unexpanded_home_never_becomes_a_directory() {
        let parse = |option| Arguments::try_parse_from(["quorate", "tls", "create-ca", option]);
        assert!(parse("--dir=ca").is_ok());
        let error = parse("--dir=~ann/ca").expect_err("only a shell knows other users' homes");
        assert!(error.to_string().contains("cannot expand"), "{error}");
    }
}
