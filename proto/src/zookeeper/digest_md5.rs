//! Both sides of SASL's DIGEST-MD5 mechanism (RFC 2831), as ZooKeeper uses it: authentication only, without a
//! security layer.
//!
//! The server sends a [`challenge`], the client calls [`respond`], and the server calls [`verify`].

use std::collections::BTreeMap;

use md5::{Digest, Md5};

/// The `digest-uri` (service and host) that every ZooKeeper client sends in its response to the server's
/// challenge.
pub const URI: &str = "zookeeper/zk-sasl-md5";
/// A token must be smaller than this many bytes (section 2.1.2).
const TOKEN_BYTES_MAX: usize = 4096;
/// The only valid nonce count, because a nonce is never used twice.
const FIRST_USE: &[u8] = b"00000001";

/// The client's response to a challenge.
#[derive(Debug)]
pub struct ClientResponse {
    /// The token to send.
    pub token: String,
    /// The token with which the server proves that it knows the password too.
    pub proof: String,
}

/// Returns the challenge that opens an exchange.
pub fn challenge(nonce: &str) -> String {
    format!("realm=\"zk-sasl-md5\",nonce=\"{nonce}\",qop=\"auth\",charset=utf-8,algorithm=md5-sess")
}

/// Responds to the server's `challenge`, using the random `cnonce`. Returns `None` if the challenge is malformed or
/// has no nonce.
pub fn respond(
    challenge: &str,
    (user, password): (&str, &str),
    uri: &str,
    cnonce: &str,
) -> Option<ClientResponse> {
    let directives = parse(challenge.as_bytes())?;
    let (realm, nonce) = (directives.get("realm").map_or(&[][..], Vec::as_slice), directives.get("nonce")?);
    let secret = hash(&[&latin1_if_possible(user), realm, &latin1_if_possible(password)]);
    let (digest, proof) = digests(secret, nonce, cnonce.as_bytes(), None, uri);
    let [user, realm, nonce] = [user.as_bytes(), realm, nonce.as_slice()]
        .map(|value| String::from_utf8_lossy(value).replace('\\', "\\\\").replace('"', "\\\""));
    let response = format!(
        "charset=utf-8,username=\"{user}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{cnonce}\",\
         digest-uri=\"{uri}\",response={digest},qop=auth"
    );
    Some(ClientResponse { token: response, proof })
}

/// Verifies the client's response. Returns the user's name, and the token that proves that the server knows
/// the password too.
///
/// # Errors
/// Fails if the response is invalid, the user is unknown or the password is wrong. The error text is meant
/// for the server's log, and must not be sent to the client.
pub fn verify(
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
        // The authorization id is part of the hash, but as in ZooKeeper it does not change the identity.
        let (digest, proof) = digests(secret, nonce.as_bytes(), client_nonce, get("authzid"), uri);
        // The comparison need not take constant time, because each digest can be tried only once.
        if digest.as_bytes() == claimed {
            return Ok((name, proof));
        }
    }
    Err(format!("wrong password for user {name:?}"))
}

/// Computes the digest that the client must send, and the `rspauth` token with which the server replies.
/// `secret` is the hash of the user name, realm and password.
fn digests(
    secret: [u8; 16],
    nonce: &[u8],
    client_nonce: &[u8],
    authorization_id: Option<&[u8]>,
    uri: &str,
) -> (String, String) {
    let mut session = vec![&secret[..], nonce, client_nonce];
    session.extend(authorization_id);
    let session = hex(hash(&session));
    let digest = |method: &[u8]| {
        let request = hex(hash(&[method, uri.as_bytes()]));
        hex(hash(&[session.as_bytes(), nonce, FIRST_USE, client_nonce, b"auth", request.as_bytes()]))
    };
    (digest(b"AUTHENTICATE"), format!("rspauth={}", digest(b"")))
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
fn parse(token: &[u8]) -> Option<BTreeMap<String, Vec<u8>>> {
    if token.len() >= TOKEN_BYTES_MAX {
        return None;
    }
    let mut directives = BTreeMap::new();
    let mut bytes = token.iter().copied().peekable();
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
    fn the_example_of_the_rfc_is_reproduced() {
        let challenge = r#"realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",qop="auth",algorithm=md5-sess,charset=utf-8"#;
        let response = respond(challenge, ("chris", "secret"), "imap/elwood.innosoft.com", "OA6MHXh6VqTrRk")
            .expect("a nonce");
        assert_eq!(response.token, RESPONSE);
        assert_eq!(response.proof, "rspauth=ea40f60335c427b5527b84dbabcdfffd");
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
