//! `quorate tls renew`: replaces certificates with new ones that have the same names.

use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{MetadataExt, fchown};
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_ca::Pair;
use tempfile::NamedTempFile;

use super::{FilesJson, directory, load_ca};
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::output::table::{Cell, Table};
use crate::values::read_text;

/// Replace certificates and their keys, keeping their subject, names and usages.
///
/// The CA in --dir signs the new certificates. To rotate a CA, give the new CA's directory. The previous
/// certificate stays valid until it expires, and is kept as FILE.previous for `quorate tls revoke`.
#[derive(Args, Debug)]
pub struct RenewArguments {
    /// Certificates to renew (PEM files).
    #[arg(required = true)]
    certificates: Vec<PathBuf>,
    /// File for the new key of a single certificate. Default: the certificate's file if that contains a key, and
    /// otherwise NAME-key.pem for NAME.pem.
    #[arg(long, value_name = "FILE")]
    key: Option<PathBuf>,
    /// Validity period in days.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
    /// Directory that contains ca.pem and ca-key.pem.
    #[arg(long, default_value = ".", value_parser = directory)]
    dir: PathBuf,
}

pub fn run(arguments: RenewArguments, output: &Output) -> Outcome {
    if arguments.key.is_some() && arguments.certificates.len() > 1 {
        return Err(Failure::usage("--key applies to a single certificate"));
    }
    let ca = load_ca(&arguments.dir)?;
    // Issue all certificates first, so that a wrong argument changes no file.
    let mut issued = Vec::new();
    for certificate in &arguments.certificates {
        let about = |problem: String| Failure::usage(format!("{}: {problem}", certificate.display()));
        // In a CA rotation, the list that may revoke the certificate lies beside it.
        let lists = [arguments.dir.join("crl.pem"), certificate.with_file_name("crl.pem")];
        let lists = lists
            .iter()
            .filter(|list| list.exists())
            .map(|list| read_text(list))
            .collect::<Outcome<String>>()?;
        let old = read_text(certificate)?;
        let pair = ca.renew(&old, &lists, arguments.days).map_err(|error| about(error.to_string()))?;
        let key = arguments.key.clone().or_else(|| default_key(certificate, &old));
        let key = key.ok_or_else(|| about("give the file for the new key with --key".into()))?;
        check_replaceable(&key, &arguments.dir)?;
        issued.push((FilesJson { certificate: certificate.clone(), key, identity: None }, old, pair));
    }
    for (index, (files, old, pair)) in issued.iter().enumerate() {
        // A CA's directory may be read-only, and an expiring certificate must still be renewed.
        if let Err(error) = super::renewals::record(&arguments.dir, old, &pair.certificate) {
            output.warn(&format!(
                "cannot record the renewal in {}: {error}; a later revocation will find only the last predecessor",
                arguments.dir.display()
            ));
        }
        install(files, old, pair).map_err(|error| {
            Failure::from(error).after(&format!("{index} of {} certificates were renewed", issued.len()))
        })?;
    }
    let renewed: Vec<FilesJson> = issued.into_iter().map(|(files, ..)| files).collect();
    output.show_field("renewed", &renewed, |style| {
        let mut table = Table::new(&["RENEWED", "KEY"]);
        for FilesJson { certificate, key, .. } in &renewed {
            table.row(vec![Cell::text(certificate.to_string_lossy()), Cell::text(key.to_string_lossy())]);
        }
        table.render(style)
    })
}

/// Fails if `key` is the CA's key, or an existing file without a key.
fn check_replaceable(key: &Path, ca_directory: &Path) -> Outcome {
    let Ok(contents) = read_text(key) else { return Ok(()) };
    let problem = if contents == read_text(&super::files(ca_directory, "ca").key)? {
        "is the CA's key"
    } else if !contents.is_empty() && !contents.contains("PRIVATE KEY-----") {
        "contains no private key"
    } else {
        return Ok(());
    };
    Err(Failure::usage(format!("{} {problem}, and would be replaced", key.display())))
}

fn default_key(certificate: &Path, contents: &str) -> Option<PathBuf> {
    if contents.contains("PRIVATE KEY-----") {
        return Some(certificate.into());
    }
    let name = certificate.file_name()?.to_str()?.strip_suffix(".pem")?;
    let key = certificate.with_file_name(format!("{name}-key.pem"));
    // Do not guess if the key follows openssl's usual naming instead.
    (key.exists() || !certificate.with_extension("key").exists()).then_some(key)
}

/// Writes all new files before it renames any, so that readers see a mismatched pair only for an instant.
fn install(FilesJson { certificate, key, .. }: &FilesJson, old: &str, pair: &Pair) -> io::Result<()> {
    let mut files = vec![(certificate.with_added_extension("previous"), old.to_owned())];
    if key == certificate {
        files.push((key.clone(), format!("{}{}", pair.certificate, pair.key)));
    } else {
        // Keep the old key too, in case --key names the wrong file.
        files.extend(fs::read_to_string(key).ok().map(|old| (key.with_added_extension("previous"), old)));
        files.extend([(key.clone(), pair.key.clone()), (certificate.clone(), pair.certificate.clone())]);
    }
    let staged = files.iter().map(|(path, contents)| {
        stage(path, contents)
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    });
    for (replacement, path) in staged.collect::<io::Result<Vec<_>>>()? {
        replacement.persist(path)?;
    }
    Ok(())
}

/// Writes the replacement of a file beside it, with the same owner and mode. Also returns the path without links.
fn stage(path: &Path, contents: &str) -> io::Result<(NamedTempFile, PathBuf)> {
    let path = path.canonicalize().or_else(|_| std::path::absolute(path))?;
    let mut file = NamedTempFile::new_in(path.parent().unwrap_or(&path))?;
    if let Ok(old) = fs::metadata(&path) {
        fchown(&file, Some(old.uid()), Some(old.gid()))?;
        file.as_file().set_permissions(old.permissions())?;
    }
    file.write_all(contents.as_bytes())?;
    file.as_file().sync_all()?;
    Ok((file, path))
}
