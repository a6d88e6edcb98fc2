//! Parses the location of a backup. An unsupported remote address is rejected instead of being treated as a
//! local path, because the operator would wrongly believe that the backup is stored on another machine.

use std::path::PathBuf;

use crate::{Error, Result};

/// Where a backup is stored.
#[derive(Debug, PartialEq, Eq)]
pub enum Location {
    Directory(PathBuf),
    /// An S3 bucket, with the prefix that follows its name.
    Bucket {
        name: String,
        prefix: String,
    },
}

impl Location {
    /// Parses `s3://BUCKET/PREFIX` or the path of a local directory.
    ///
    /// # Errors
    /// Fails with a usage error if `text` is empty, has an unsupported URL scheme, or looks like an scp-style
    /// remote path.
    pub fn parse(text: &str) -> Result<Location> {
        let invalid = |problem: &str| {
            Error::usage(format!("cannot use {text:?} as a backup location: {problem}")).with_hint(
                "use s3://BUCKET/PREFIX or a directory; start a relative path with ./ if it contains a colon",
            )
        };
        let first_component = text.split('/').next().unwrap_or_default();
        let Some((scheme, after_colon)) = first_component.split_once(':') else {
            return match text.trim().is_empty() {
                true => Err(invalid("it is empty")),
                false => Ok(Location::Directory(text.into())),
            };
        };
        let is_s3 = scheme.eq_ignore_ascii_case("s3");
        match text[scheme.len()..].strip_prefix("://") {
            Some(path) if is_s3 => match path.split_once('/').unwrap_or((path, "")) {
                ("", _) => Err(invalid("the bucket's name is missing")),
                (name, prefix) => Ok(Location::Bucket { name: name.into(), prefix: prefix.into() }),
            },
            Some(_) => Err(invalid(&format!("the scheme {scheme}:// is not supported"))),
            None if is_s3 || after_colon.is_empty() || scheme.contains('@') => {
                Err(invalid("it looks like a remote path (HOST:PATH) or a malformed URL"))
            }
            None => Ok(Location::Directory(text.into())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_remote_address_never_becomes_a_directory() {
        for text in ["s3://b/p/q", "S3://b/p/q"] {
            assert_eq!(
                Location::parse(text).expect(text),
                Location::Bucket { name: "b".into(), prefix: "p/q".into() }
            );
        }
        for text in
            ["gs://b", "https://h/b", "file:///b", "s3:/b", "s3:b", " s3://b", "s3://", "h:/b", "u@h:b", ""]
        {
            assert!(
                matches!(*Location::parse(text).expect_err(text).cause, crate::Cause::Usage(_)),
                "{text}"
            );
        }
        for text in ["backup", "/var/a:b", "./gs://b", "backup-12:30"] {
            assert_eq!(Location::parse(text).expect(text), Location::Directory(text.into()));
        }
    }
}
