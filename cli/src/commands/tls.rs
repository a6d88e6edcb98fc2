//! `quorate tls`: creates a CA and certificates, for teams that have no CA of their own.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_ca::{CaError, CertificateAuthority, Owner, Pair};
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::table::{Cell, Table};
use crate::values::read_text;

/// Create a CA and TLS certificates.
#[derive(Args, Debug)]
pub struct TlsCommandArguments {
    #[command(subcommand)]
    command: TlsCommand,
}

#[derive(Debug, Subcommand)]
enum TlsCommand {
    CreateCa(CreateCaArguments),
    CreateCert(CreateCertArguments),
}

/// Create a CA: the certificate ca.pem, for all members and clients, and the signing key ca-key.pem.
///
/// Anyone who has ca-key.pem can impersonate any member or client. Do not store it on the members.
#[derive(Args, Debug)]
struct CreateCaArguments {
    /// Name in the CA certificate.
    #[arg(long, default_value = "Quorate authority")]
    name: String,
    /// Validity period in days.
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Output directory.
    #[arg(long, default_value = ".")]
    dir: PathBuf,
}

/// Create a certificate and private key, signed by the CA in --dir.
#[derive(Args, Debug)]
struct CreateCertArguments {
    #[command(subcommand)]
    owner: OwnerArguments,
    /// Validity period in days.
    #[arg(long, global = true, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Directory that contains ca.pem and ca-key.pem, and receives the new files.
    #[arg(long, global = true, default_value = ".")]
    dir: PathBuf,
}

#[derive(Clone, Debug, Subcommand)]
enum OwnerArguments {
    /// Create a member certificate, which authenticates the member to its peers.
    Member {
        /// Id of the member (member_id).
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
}

/// The JSON summary of the created files.
#[derive(Debug, Serialize)]
struct CreatedJson {
    certificate: PathBuf,
    key: PathBuf,
    /// The identity that the certificate authenticates. Absent for a CA.
    #[serde(skip_serializing_if = "Option::is_none")]
    identity: Option<String>,
}

pub fn run(arguments: TlsCommandArguments, context: &Context) -> Outcome {
    let (created, pair) = match arguments.command {
        TlsCommand::CreateCa(arguments) => {
            let (_, own) = CertificateAuthority::create(&arguments.name, arguments.days).map_err(failure)?;
            (CreatedJson { identity: None, ..files(&arguments.dir, "ca") }, own)
        }
        TlsCommand::CreateCert(arguments) => {
            let (name, owner) = match arguments.owner {
                OwnerArguments::Member { id, host, cluster_name } => {
                    (format!("member-{id}"), Owner::Member { cluster: cluster_name, id, hosts: host })
                }
                OwnerArguments::Client { name } => (name.clone(), Owner::Client(name)),
                OwnerArguments::Operator { name } => (name.clone(), Owner::Operator(name)),
            };
            let ca = files(&arguments.dir, "ca");
            let own = Pair { certificate: read(&ca.certificate)?, key: read(&ca.key)? };
            let pair = CertificateAuthority::load(&own)
                .and_then(|authority| authority.issue(&owner, arguments.days));
            (
                CreatedJson { identity: Some(owner.uri()), ..files(&arguments.dir, &name) },
                pair.map_err(failure)?,
            )
        }
    };
    if let Some(directory) = created.key.parent() {
        std::fs::create_dir_all(directory)?;
    }
    pair.write(&created.certificate, &created.key)?;
    context.output.show(&created, |style| {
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

fn files(directory: &Path, name: &str) -> CreatedJson {
    CreatedJson {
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
