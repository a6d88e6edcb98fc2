//! The server's side of DIGEST-MD5 (RFC 2831), for authentication only.

use std::collections::BTreeMap;

use md5::{Digest, Md5};

/// The service and host that every ZooKeeper client names in its response.
pub(super) const URI: &str = "zookeeper/zk-sasl-md5";
/// A response must be smaller than this many bytes (section 2.1.2).
const RESPONSE_BYTES_MAX: usize = 4096;
/// The only valid nonce count, because a nonce is never used twice.
const FIRST_USE: &[u8] = b"00000001";

/// Returns the challenge that opens an exchange.
pub(super) fn challenge(nonce: &str) -> String {
    format!("realm=\"zk-sasl-md5\",nonce=\"{nonce}\",qop=\"auth\",charset=utf-8,algorithm=md5-sess")
}

/// Verifies the client's response. Returns the user's name, and the token that proves that the server knows the
/// password too.
pub(super) fn verify(
    response: &[u8],
    nonce: &str,
    uri: &str,
    passwords: &BTreeMap<String, String>,
) -> Result<(String, String), String> {
    let directives = parse(response).ok_or("the DIGEST-MD5 response is malformed")?;
    let get = |name: &str| directives.get(name).map(Vec::as_slice);
    let required = |name: &str| get(name).ok_or_else(|| format!("the DIGEST-MD5 response has no {name}"));
    for (name, value, expected) in [
        ("nonce", required("nonce")?, nonce.as_bytes()),
        ("nc", required("nc")?, FIRST_USE),
        ("digest-uri", required("digest-uri")?, uri.as_bytes()),
        ("qop", get("qop").unwrap_or(b"auth"), b"auth"),
    ] {
        if value != expected {
            return Err(format!("the DIGEST-MD5 response has a wrong {name}"));
        }
    }
    let (name, client_nonce, claimed) = (required("username")?, required("cnonce")?, required("response")?);
    let name =
        String::from_utf8(name.to_vec()).unwrap_or_else(|_| name.iter().copied().map(char::from).collect());
    // An unknown name is not logged, because it may be a password that was typed in the wrong place.
    let password = passwords.get(&name).ok_or("the user is not in the JAAS file")?;
    // The RFC hashes text as Latin-1 where that is possible, and Java does so. Other clients always use UTF-8.
    let encodings: [fn(&str) -> Vec<u8>; 2] = [latin1_if_possible, |text| text.as_bytes().to_vec()];
    for encode in encodings {
        let secret = hash(&[&encode(&name), get("realm").unwrap_or_default(), &encode(password)]);
        let mut session = vec![&secret[..], nonce.as_bytes(), client_nonce];
        // The authorization id is part of the hash, but as in ZooKeeper it does not change the identity.
        session.extend(get("authzid"));
        let session = hex(hash(&session));
        let digest = |method: &[u8]| {
            let request = hex(hash(&[method, uri.as_bytes()]));
            hex(hash(&[
                session.as_bytes(),
                nonce.as_bytes(),
                FIRST_USE,
                client_nonce,
                b"auth",
                request.as_bytes(),
            ]))
        };
        // The comparison need not take constant time, because each digest can be tried only once.
        if digest(b"AUTHENTICATE").as_bytes() == claimed {
            return Ok((name, format!("rspauth={}", digest(b""))));
        }
    }
    Err(format!("wrong password for user {name:?}"))
}

/// Returns the MD5 hash of `parts`, joined by colons.
fn hash(parts: &[&[u8]]) -> [u8; 16] {
    Md5::digest(parts.join(&b':')).into()
}

fn hex(hash: [u8; 16]) -> String {
    format!("{:032x}", u128::from_be_bytes(hash))
}

fn latin1_if_possible(text: &str) -> Vec<u8> {
    let latin1: Result<Vec<u8>, _> = text.chars().map(u8::try_from).collect();
    latin1.unwrap_or_else(|_| text.as_bytes().to_vec())
}

/// Parses a comma-separated list of `name=value` and `name="value"`. Returns `None` if it is malformed or a name
/// is repeated.
fn parse(response: &[u8]) -> Option<BTreeMap<String, Vec<u8>>> {
    if response.len() >= RESPONSE_BYTES_MAX {
        return None;
    }
    let mut directives = BTreeMap::new();
    let mut bytes = response.iter().copied().peekable();
    loop {
        while bytes.next_if(|byte| *byte == b',' || byte.is_ascii_whitespace()).is_some() {}
        if bytes.peek().is_none() {
            return Some(directives);
        }
        let name: Vec<u8> = std::iter::from_fn(|| bytes.next_if(|byte| *byte != b'=')).collect();
        bytes.next()?;
        while bytes.next_if(u8::is_ascii_whitespace).is_some() {}
        let mut value = Vec::new();
        if bytes.next_if_eq(&b'"').is_some() {
            loop {
                match bytes.next()? {
                    b'"' => break,
                    b'\\' => value.push(bytes.next()?),
                    byte => value.push(byte),
                }
            }
        } else {
            value.extend(std::iter::from_fn(|| {
                bytes.next_if(|byte| *byte != b',' && !byte.is_ascii_whitespace())
            }));
        }
        let name = String::from_utf8(name.trim_ascii().to_ascii_lowercase()).ok()?;
        if directives.insert(name, value).is_some() {
            return None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The response of the IMAP example in section 4 of the RFC.
    const RESPONSE: &str = "charset=utf-8,username=\"chris\",realm=\"elwood.innosoft.com\",nonce=\"OA6MG9tEQGm2hh\",\
        nc=00000001,cnonce=\"OA6MHXh6VqTrRk\",digest-uri=\"imap/elwood.innosoft.com\",\
        response=d388dad90d4bbd760a152321f2143af7,qop=auth";

    fn check(response: &str, nonce: &str, password: &str) -> Result<(String, String), String> {
        verify(
            response.as_bytes(),
            nonce,
            "imap/elwood.innosoft.com",
            &[("chris".into(), password.into())].into(),
        )
    }

    #[test]
    fn the_example_of_the_rfc_authenticates() {
        let expected = ("chris".into(), "rspauth=ea40f60335c427b5527b84dbabcdfffd".into());
        assert_eq!(check(RESPONSE, "OA6MG9tEQGm2hh", "secret"), Ok(expected));
    }

    #[test]
    fn wrong_replayed_and_malformed_responses_fail() {
        assert!(check(RESPONSE, "OA6MG9tEQGm2hh", "other").is_err());
        assert!(check(RESPONSE, "another nonce", "secret").is_err());
        assert!(check(&format!("{RESPONSE},username=\"root\""), "OA6MG9tEQGm2hh", "secret").is_err());
        for end in 0..RESPONSE.len() - ",qop=auth".len() {
            assert!(check(&RESPONSE[..end], "OA6MG9tEQGm2hh", "secret").is_err(), "{end}");
        }
    }
}
