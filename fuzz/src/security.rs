//! A fuzz target for the parsers behind TLS and SASL on the ZooKeeper port: JAAS files, JKS key stores and
//! DIGEST-MD5 tokens.

use bytes::BufMut;
use quorate_proto::zookeeper::digest_md5::{self, URI};
use quorate_transport::security::key_store;
use quorate_zookeeper::sasl::{Mechanisms, jaas};

const JAAS_FILE: &str = "// users\nServer {\n  a.DigestLoginModule required /* one */ debug=true\n  \
                         user_app=\"s3cr\\\"et\";\n};\nClient { a.Krb5LoginModule optional keyTab='/k'; };";
const NONCE: &str = "0123456789abcdef";
const LOGIN: (&str, &str) = ("app", "secret");

pub fn credentials(data: &[u8]) {
    accepted_as(data);
}

pub fn credentials_of_all_kinds() -> Vec<Vec<u8>> {
    let challenge = digest_md5::challenge(NONCE);
    let response = digest_md5::respond(&challenge, LOGIN, URI, "client").expect("the challenge has a nonce");
    vec![JAAS_FILE.into(), jks_body(), challenge.into(), response.token.into()]
}

/// Runs four parsers on `data`, and returns whether each one accepts it. In order, they parse a JAAS file, a
/// JKS key store, a DIGEST-MD5 challenge and a DIGEST-MD5 response.
fn accepted_as(data: &[u8]) -> [bool; 4] {
    let text = String::from_utf8_lossy(data);
    let passwords = [(LOGIN.0.into(), LOGIN.1.into())].into();
    [
        jaas::server_modules(&text).and_then(|modules| Mechanisms::of(&modules)).is_ok(),
        key_store::is_jks_body(data),
        digest_md5::respond(&text, LOGIN, URI, "client").is_some(),
        digest_md5::verify(data, NONCE, URI, &passwords).is_ok(),
    ]
}

/// Returns a JKS key store with one trusted certificate and one private key. The integrity hash at the end of
/// a JKS file is omitted.
fn jks_body() -> Vec<u8> {
    // An algorithm without parameters, then a salt, no key bytes, and the SHA-1 hash of the password, `p`.
    let hash = b"\xdf\xf8\xac\xc1\x48\x1f\xd2\x33\x21\x4f\xeb\x7f\x71\x5b\xaf\x24\xc9\xc5\xd6\xf8";
    let key = [&[0x30, 44, 0x30, 0, 0x04, 40][..], &[7; 20], hash].concat();
    let certificate = b"\0\x05X.509\0\0\0\x02\x30\0";
    let mut out = b"\xfe\xed\xfe\xed\0\0\0\x02\0\0\0\x02".to_vec();
    for kind in [2, 1] {
        out.put_u32(kind);
        out.put_slice(b"\0\x05alias");
        out.put_u64(0);
        if kind == 1 {
            out.put_u32(key.len() as u32);
            out.put_slice(&key);
            out.put_u32(1);
        }
        out.put_slice(certificate);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_seed_of_credentials_is_well_formed() {
        for (kind, seed) in credentials_of_all_kinds().iter().enumerate() {
            assert!(accepted_as(seed)[kind], "seed {kind}");
        }
    }
}
