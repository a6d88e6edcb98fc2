//! `quorate tls revoke`: adds certificates and their predecessors to a CA's revocation list.

use std::fs::Permissions;
use std::io::{self, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_ca::{CaError, CertificateAuthority};
use serde::Serialize;

use super::{directory, files, load_ca, renewals};
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::output::table::{Cell, Table};
use crate::values::read_text;

/// Add certificates to crl.pem, the revocation list of the CA in --dir.
///
/// Afterwards, copy crl.pem to each member, to the path in the member's tls_crl setting. If no certificates
/// are given, the command creates an empty list or renews the existing one.
#[derive(Args, Debug)]
pub struct RevokeArguments {
    /// Certificates to revoke (PEM files). Those that they have replaced in renewals are revoked too.
    certificates: Vec<PathBuf>,
    /// Days until the revocation list should be renewed. An overdue list stays in force.
    #[arg(long, default_value_t = 3650, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Directory that contains ca.pem and ca-key.pem.
    #[arg(long, default_value = ".", value_parser = directory)]
    dir: PathBuf,
}

#[derive(Debug, Serialize)]
struct RevokedJson {
    list: PathBuf,
    revoked: Vec<PathBuf>,
    predecessors: Vec<PathBuf>,
}

pub fn run(arguments: RevokeArguments, output: &Output) -> Outcome {
    let (ca, path) = (load_ca(&arguments.dir)?, arguments.dir.join("crl.pem"));
    // Lock the CA's key, so that two concurrent commands do not lose each other's entries.
    let lock = std::fs::File::open(files(&arguments.dir, "ca").key)?;
    lock.lock()?;
    let about = |path: &Path, error: CaError| Failure::usage(format!("{}: {error}", path.display()));
    let previous = path.try_exists()?.then(|| read_text(&path)).transpose()?;
    let mut list = ca.revoke(previous.as_deref(), &[], arguments.days).map_err(|error| {
        about(&path, error).with_hint("if this is the list of a CA that was replaced, move it away")
    })?;
    let mut predecessors = Vec::new();
    for certificate in &arguments.certificates {
        let longer = ca.revoke(Some(&list), &[&read_text(certificate)?], arguments.days);
        list = longer.map_err(|error| about(certificate, error))?;
        for earlier in renewals::predecessors(&arguments.dir, certificate)? {
            match ca.revoke(Some(&list), &[&read_text(&earlier)?], arguments.days) {
                Ok(longer) => {
                    list = longer;
                    predecessors.push(earlier);
                }
                Err(_) => output.warn(&format!(
                    "the predecessor {} is another CA's, and stays valid while members trust that CA; revoke it there",
                    earlier.display()
                )),
            }
        }
    }
    replace(&arguments.dir, &path, &list)
        .map_err(|error| Failure::other(format!("cannot write {}: {error}", path.display())))?;
    // The list is in place, so a script must go on to distribute it, and further failures are only warnings.
    if let Err(error) = std::fs::File::open(&arguments.dir).and_then(|directory| directory.sync_all()) {
        output.warn(&format!(
            "cannot sync {}, so a power loss may undo this: {error}",
            arguments.dir.display()
        ));
    }
    let revoked = [&arguments.certificates[..], &predecessors].concat();
    if let Err(failure) = warn_of_successors(&arguments.dir, &revoked, &list, output) {
        output.warn(&format!("cannot check whether a revoked certificate has been renewed: {failure}"));
    }
    let document = RevokedJson { list: path, revoked: arguments.certificates, predecessors };
    output.show(&document, |style| {
        let list = ("revocation list", Cell::text(document.list.to_string_lossy()));
        let revoked = document
            .revoked
            .iter()
            .chain(&document.predecessors)
            .map(|path| ("revoked", Cell::text(path.to_string_lossy())));
        Table::facts(style, &std::iter::once(list).chain(revoked).collect::<Vec<_>>())
    })
}

/// Warns of each certificate that has replaced a revoked one, and is not on the `list` itself. It is not revoked
/// unasked, because a leaked key is usually replaced by a renewal.
fn warn_of_successors(directory: &Path, revoked: &[PathBuf], list: &str, output: &Output) -> Outcome {
    for successor in renewals::successors(directory, revoked)? {
        let remedy = if !successor.try_exists()? {
            "unless you have revoked its file".to_owned()
        } else if CertificateAuthority::is_revoked(&read_text(&successor)?, list) {
            continue;
        } else {
            format!("until you also revoke {}", successor.display())
        };
        output
            .warn(&format!("a revoked certificate has been renewed, and its successor stays valid {remedy}"));
    }
    Ok(())
}

/// Replaces the list in one step, because members may be reading it.
fn replace(directory: &Path, path: &Path, list: &str) -> io::Result<()> {
    let mut file =
        tempfile::Builder::new().permissions(Permissions::from_mode(0o666)).tempfile_in(directory)?;
    file.write_all(list.as_bytes())?;
    file.as_file().sync_all()?;
    file.persist(path)?;
    Ok(())
}
