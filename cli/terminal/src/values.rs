//! Parses values on the command line: durations, data, credentials, ACL entries, session ids, addresses. The
//! cluster checks paths and limits.

use std::convert::Infallible;
use std::ffi::OsStr;
use std::io::Read;
use std::path::Path;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use clap::builder::{TypedValueParser, ValueParserFactory};
use quorate::Credential;
use quorate_core::access::accounts::{TOKEN, TOKEN_PREFIX};
use quorate_core::access::acl::{AclEntry, is_digest_hash};
use quorate_core::access::jwt::{check_size, is_jwt};
use quorate_core::id::SessionId;
use quorate_core::text::{HostPort, decode};

use crate::failure::Failure;

/// Parses a duration such as "500ms", "30s", "1h30m" or "1d". A number without a unit is rejected as ambiguous.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    if text.parse::<u64>().is_ok() {
        return Err(format!("{text} needs a unit: use {text}s, {text}ms or {text}m"));
    }
    // The library takes M for months, and panics on a long sum that is just too large.
    let parsed = (!text.contains('M') && text.len() <= 20).then(|| humantime::parse_duration(text).ok());
    // Requests have whole milliseconds, in which a shorter duration would be 0.
    let fits =
        |duration: &Duration| u64::try_from(duration.as_millis()).map(Duration::from_millis) == Ok(*duration);
    parsed.flatten().filter(fits).ok_or("expected a duration, such as 500ms, 30s, 5m, 1h30m or 1d".into())
}

/// Converts a duration to the milliseconds of a request's field, saturating at the maximum.
pub fn milliseconds(duration: Duration) -> u32 {
    u32::try_from(duration.as_millis()).unwrap_or(u32::MAX)
}

/// Whether standard input holds the script of `quorate shell`.
static IS_STDIN_A_SCRIPT: AtomicBool = AtomicBool::new(false);

/// Makes [`stdin`] fail from now on.
pub fn reserve_stdin_for_script() {
    IS_STDIN_A_SCRIPT.store(true, Ordering::Relaxed);
}

/// Returns standard input, for a command that reads its data from there.
pub fn stdin() -> Result<std::io::Stdin, Failure> {
    match IS_STDIN_A_SCRIPT.load(Ordering::Relaxed) {
        true => {
            Err(Failure::usage("this command cannot read standard input, which holds the shell's script"))
        }
        false => Ok(std::io::stdin()),
    }
}

/// A data argument: literal text, `@FILE`, or `-` for standard input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataArgument {
    Text(String),
    File(String),
    Stdin,
}

impl FromStr for DataArgument {
    type Err = std::convert::Infallible;

    fn from_str(text: &str) -> Result<DataArgument, Self::Err> {
        Ok(match text {
            "-" => DataArgument::Stdin,
            _ => match text.strip_prefix('@') {
                Some(file) => DataArgument::File(file.into()),
                None => DataArgument::Text(text.into()),
            },
        })
    }
}

impl DataArgument {
    /// Reads the data from its source.
    pub fn read(self) -> Result<Bytes, Failure> {
        match self {
            DataArgument::Text(text) => Ok(text.into()),
            DataArgument::File(file) => match std::fs::read(&file) {
                Ok(bytes) => Ok(bytes.into()),
                Err(error) => Err(Failure::usage(format!("cannot read {file}: {error}"))
                    .with_hint("@ names a file; to store a value that starts with @, use --text VALUE")),
            },
            DataArgument::Stdin => {
                let mut bytes = Vec::new();
                stdin()?
                    .read_to_end(&mut bytes)
                    .map_err(|error| Failure::other(format!("cannot read standard input: {error}")))?;
                Ok(bytes.into())
            }
        }
    }
}

/// The two ways to give a node's value.
#[derive(Debug, clap::Args)]
pub struct ValueArguments {
    /// Data to store. Use - for standard input or @FILE for a file.
    #[arg(allow_negative_numbers = true)]
    data: Option<DataArgument>,
    /// Store exactly this text, even if it starts with @ or -.
    #[arg(long, allow_hyphen_values = true, conflicts_with = "data")]
    text: Option<String>,
}

impl ValueArguments {
    pub fn given(self) -> Option<DataArgument> {
        self.data.or(self.text.map(DataArgument::Text))
    }

    pub fn required(self) -> Result<DataArgument, Failure> {
        self.given().ok_or_else(|| {
            Failure::usage("<DATA> is required: give the value, @FILE, or - for standard input")
        })
    }
}

/// Reads a text file, as [`decode`] does.
pub fn read_text(path: &Path) -> Result<String, Failure> {
    let wrong = |problem: &dyn std::fmt::Display| {
        Failure::usage(format!("cannot read {}: {problem}", path.display()))
    };
    let bytes = std::fs::read(path).map_err(|error| wrong(&error))?;
    decode(&bytes).map_err(|error| wrong(&error))
}

/// A credential, or `@FILE` with one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuthArgument(pub Credential);

impl FromStr for AuthArgument {
    type Err = String;

    fn from_str(text: &str) -> Result<AuthArgument, String> {
        let parsed = text.trim().strip_prefix('@').map_or_else(|| text.parse(), Credential::from_file);
        parsed.map(AuthArgument).map_err(|error| Failure::from_client(&error, "").to_string())
    }
}

impl AuthArgument {
    /// Rejects a credential that no member accepts. In a header, it could be taken for another kind, or ignored.
    pub fn check(&self) -> Result<(), Failure> {
        let secret = self.0.secret();
        let is_token = secret.starts_with(TOKEN_PREFIX.as_bytes()) && secret.iter().all(u8::is_ascii_graphic);
        let detail = match self.0.scheme() {
            // HTTP/2 would reject a very large header without saying why.
            TOKEN if is_jwt(secret) => return Ok(check_size(secret)?),
            TOKEN if !is_token => "a token is one word that starts with qt_, or a JWT",
            TOKEN | "user" | "digest" | "basic" => return Ok(()),
            _ => "unsupported scheme: use token:TOKEN, user:NAME:PASSWORD or digest:NAME:PASSWORD",
        };
        Err(quorate_core::error::Error::new(quorate::ErrorKind::AuthFailed, detail).into())
    }
}

impl ValueParserFactory for AuthArgument {
    type Parser = Secret<AuthArgument>;

    fn value_parser() -> Secret<AuthArgument> {
        Secret(str::parse)
    }
}

/// Parses an argument that may contain a secret. clap's own errors would quote it.
#[derive(Clone, Debug)]
pub struct Secret<T>(pub fn(&str) -> Result<T, String>);

impl<T: Clone + Send + Sync + 'static> TypedValueParser for Secret<T> {
    type Value = T;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<T, clap::Error> {
        value.to_str().ok_or_else(|| "expected UTF-8".to_owned()).and_then(self.0).map_err(|reason| {
            let name = argument.map(ToString::to_string).unwrap_or_default();
            let message = format!("invalid value for '{name}': {reason}\n");
            clap::Error::raw(clap::error::ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

impl ValueParserFactory for AclArgument {
    type Parser = Secret<AclArgument>;

    fn value_parser() -> Secret<AclArgument> {
        Secret(str::parse)
    }
}

/// One ACL entry, or several separated by commas as in zkCli.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclArgument(Vec<AclEntry>);

impl AclArgument {
    /// Returns the entries of all arguments.
    pub fn join(arguments: Vec<AclArgument>) -> Vec<AclEntry> {
        arguments.into_iter().flat_map(|argument| argument.0).collect()
    }
}

impl FromStr for AclArgument {
    type Err = String;

    fn from_str(mut text: &str) -> Result<AclArgument, String> {
        let mut entries = Vec::new();
        while let Some(end) = acl_separator(text) {
            entries.push(parse_acl_entry(&text[..end])?);
            text = &text[end + 1..];
        }
        entries.push(parse_acl_entry(text)?);
        Ok(AclArgument(entries))
    }
}

/// Returns the position of the comma that ends the first entry in a list of `scheme:id:permissions` ACL
/// entries. A comma counts only if it follows the permissions, because an id such as a certificate's subject
/// may contain commas too.
fn acl_separator(text: &str) -> Option<usize> {
    text.match_indices(',').map(|(end, _)| end).find(|end| {
        let entry = text[..*end].rsplit_once(':');
        entry.is_some_and(|(head, letters)| {
            head.contains(':') && letters.parse::<quorate_core::access::acl::Permissions>().is_ok()
        })
    })
}

/// Parses an ACL entry such as "world:anyone:cdrwa", "digest:alice:HASH:rw", "ip:10.0.0.0/8:r" or
/// "auth::cdrwa".
pub fn parse_acl_entry(text: &str) -> Result<AclEntry, String> {
    if acl_separator(text).is_some() {
        return Err("expected one ACL entry, but got several separated by commas".into());
    }
    let parts = text.split_once(':').and_then(|(scheme, rest)| {
        let (id, letters) = rest.rsplit_once(':')?;
        Some((scheme, id, letters))
    });
    let Some((scheme, id, letters)) = parts else {
        return Err("expected SCHEME:ID:PERMISSIONS, such as world:anyone:r or auth::cdrwa".into());
    };
    let permissions = letters.parse()?;
    let id = match scheme {
        "x509" | "spiffe" | "user" | "token" | "jwt" | "jwt-group" => {
            quorate_ca::identity::parse(&format!("{scheme}:{id}"))?.id
        }
        "digest"
            if !id.split_once(':').is_some_and(|(user, hash)| !user.is_empty() && is_digest_hash(hash)) =>
        {
            return Err(
                "expected digest:USER:HASH:PERMISSIONS, with the hash that `quorate auth` prints".into()
            );
        }
        _ => id.into(),
    };
    Ok(AclEntry { permissions, scheme: scheme.into(), id })
}

/// Parses a session's id as `session list` shows it (0x…), or in decimal.
pub fn parse_session_id(text: &str) -> Result<SessionId, String> {
    let parsed = SessionId::from_hex(text).or_else(|| text.parse().ok().map(SessionId));
    parsed.ok_or_else(|| "expected a session id as shown by `quorate session list` (0x…)".into())
}

/// Parses a node's path, which may end in a slash, as after completion in a shell. The cluster checks the rest.
pub fn parse_node_path(text: &str) -> Result<String, Infallible> {
    Ok(text.strip_suffix('/').filter(|rest| !rest.is_empty() && !rest.ends_with('/')).unwrap_or(text).into())
}

/// Parses HOST:PORT.
pub fn parse_address(text: &str) -> Result<String, String> {
    let is_good = HostPort::split(text).is_some_and(|address| {
        address.has_valid_host() && address.port_number().is_some_and(|port| port > 0)
    });
    if is_good { Ok(text.into()) } else { Err("expected HOST:PORT, such as 10.0.0.4:7401".into()) }
}

/// Parses a member's id.
pub fn parse_member_id(text: &str) -> Result<u64, String> {
    match text.parse() {
        Ok(0) | Err(_) => Err("a member id must be a positive integer".into()),
        Ok(id) => Ok(id),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_separate_acl_entries_but_not_the_parts_of_a_subject() {
        let text = "auth::cdrwa,x509:CN=ann,O=Acme:rw,world:anyone:r";
        let entries = AclArgument::join(vec![text.parse().expect("valid")]);
        let ids: Vec<&str> = entries.iter().map(|entry| entry.id.as_str()).collect();
        assert_eq!(ids, ["", "CN=ann,O=Acme", "anyone"]);
        assert!(parse_acl_entry(text).is_err());
    }

    #[test]
    fn durations_have_units() {
        for (text, ms) in [
            ("500ms", 500),
            ("30s", 30_000),
            ("5m", 300_000),
            ("1h30m", 5_400_000),
            ("1.5s", 1_500),
            ("1d", 86_400_000),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in
            ["", "s", "30", "-3s", "3x", "1M", "1us", "18446744073709551615s1000ms", "9999999999999999999s"]
        {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn data_is_text_a_file_or_the_standard_input() {
        for (text, data) in [
            ("x", DataArgument::Text("x".into())),
            ("", DataArgument::Text("".into())),
            ("@f", DataArgument::File("f".into())),
            ("-", DataArgument::Stdin),
            ("--", DataArgument::Text("--".into())),
        ] {
            assert_eq!(text.parse(), Ok(data));
        }
    }

    #[test]
    fn an_absent_file_is_a_usage_error_that_names_it() {
        let failure = DataArgument::File("/no/such/file".into()).read().expect_err("absent");
        assert_eq!(failure.exit_code(), 2);
        assert!(failure.to_string().contains("/no/such/file"));
    }

    #[test]
    fn acl_entries_round_trip() {
        for text in [
            "world:anyone:cdrwa",
            "digest:alice:aYXlLOpEooaV1cRAvUL1fp9Qt7E=:rw",
            "ip:10.0.0.0/8:r",
            "auth::ca",
            "ip:::1:r",
        ] {
            let entry = parse_acl_entry(text).expect(text);
            let letters = entry.permissions.to_string();
            assert_eq!(format!("{}:{}:{letters}", entry.scheme, entry.id), text);
        }
        for text in ["", "world", "world:anyone", "world:anyone:", "world:anyone:x", "digest:bob:password:r"]
        {
            assert!(parse_acl_entry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_credential_is_never_printed() {
        let auth: AuthArgument = "digest:alice:secret".parse().expect("a credential");
        assert_eq!(auth.0.secret(), b"alice:secret");
        assert!(!format!("{auth:?}").contains("secret"));
    }

    #[test]
    fn session_ids_parse_as_hex_or_decimal() {
        for id in [0x1f, u64::MAX] {
            assert_eq!(parse_session_id(&SessionId(id).to_string()), Ok(SessionId(id)));
            assert_eq!(parse_session_id(&id.to_string()), Ok(SessionId(id)));
        }
        assert!(parse_session_id("1f").is_err());
    }
}
