//! The client side of SASL's DIGEST-MD5 mechanism (RFC 2831), as ZooKeeper uses it: authentication only, without
//! a security layer.

use md5::{Digest, Md5};

/// The service and host that every ZooKeeper server uses for this mechanism.
pub const ZOOKEEPER_URI: &str = "zookeeper/zk-sasl-md5";

/// The client's answer to a challenge.
#[derive(Debug)]
pub struct Answer {
    /// The token to send.
    pub response: String,
    /// The token with which the server proves that it knows the password too.
    pub proof: String,
}

/// Answers the server's `challenge`, using the random `cnonce`. Returns `None` if the challenge has no nonce.
pub fn answer(challenge: &str, (user, password): (&str, &str), uri: &str, cnonce: &str) -> Option<Answer> {
    let field = |name: &str| {
        let mut pairs = challenge.split(',').filter_map(|pair| pair.trim().split_once('='));
        pairs.find(|(key, _)| *key == name).map(|(_, value)| value.trim_matches('"'))
    };
    let (realm, nonce) = (field("realm").unwrap_or_default(), field("nonce")?);
    let secret = Md5::digest([user, realm, password].map(hashed_form).join(&b':'));
    let first = hex(&[&secret[..], format!(":{nonce}:{cnonce}").as_bytes()].concat());
    let digest = |method: &str| {
        let second = hex(format!("{method}:{uri}").as_bytes());
        hex(format!("{first}:{nonce}:00000001:{cnonce}:auth:{second}").as_bytes())
    };
    let user = user.replace('\\', "\\\\").replace('"', "\\\"");
    let response = format!(
        "charset=utf-8,username=\"{user}\",realm=\"{realm}\",nonce=\"{nonce}\",nc=00000001,cnonce=\"{cnonce}\",\
         digest-uri=\"{uri}\",response={},qop=auth",
        digest("AUTHENTICATE")
    );
    Some(Answer { response, proof: format!("rspauth={}", digest("")) })
}

/// Encodes a name or password for hashing: as ISO 8859-1 if that can represent it, and as UTF-8 otherwise.
fn hashed_form(text: &str) -> Vec<u8> {
    let latin: Option<Vec<u8>> = text.chars().map(|character| u8::try_from(character).ok()).collect();
    latin.unwrap_or_else(|| text.into())
}

/// Returns the MD5 hash of `bytes` in hexadecimal.
fn hex(bytes: &[u8]) -> String {
    Md5::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_of_the_rfc_is_reproduced() {
        let challenge = r#"realm="elwood.innosoft.com",nonce="OA6MG9tEQGm2hh",qop="auth",algorithm=md5-sess,charset=utf-8"#;
        let answer = answer(challenge, ("chris", "secret"), "imap/elwood.innosoft.com", "OA6MHXh6VqTrRk")
            .expect("a nonce");
        assert!(answer.response.contains("response=d388dad90d4bbd760a152321f2143af7"), "{answer:?}");
        assert_eq!(answer.proof, "rspauth=ea40f60335c427b5527b84dbabcdfffd");
    }
}
