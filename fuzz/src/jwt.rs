//! JSON Web Tokens and their issuers' keys.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use quorate_core::id::Timestamp;
use ring::signature::{Ed25519KeyPair, KeyPair};

const HEADER: &[u8] = br#"{"alg":"EdDSA","kid":"1"}"#;
const CLAIMS: &[u8] = br#"{"iss":"a","aud":["q"],"sub":"ann","groups":["ops"],"nbf":0,"iat":0,"exp":9}"#;

pub fn token_or_keys(data: &[u8]) {
    accepted_as(data);
}

pub fn seeds() -> Vec<Vec<u8>> {
    vec![sign(HEADER, CLAIMS), HEADER.into(), CLAIMS.into(), key_set()]
}

/// Uses the input as a token, as its header, as its claims and as a key set. The parts are signed, because no mutation
/// would get past the signature.
fn accepted_as(data: &[u8]) -> [bool; 4] {
    let accepts =
        |token: &[u8], keys: &[u8]| quorate_jwt::verify_with_keys(token, keys, "q", Timestamp(0)).is_ok();
    let keys = key_set();
    [
        accepts(data, &keys),
        accepts(&sign(data, CLAIMS), &keys),
        accepts(&sign(HEADER, data), &keys),
        accepts(&sign(HEADER, CLAIMS), data),
    ]
}

fn key() -> Ed25519KeyPair {
    Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("any 32 bytes are a seed")
}

fn key_set() -> Vec<u8> {
    let own = format!(r#"{{"kty":"OKP","crv":"Ed25519","x":"{}"}}"#, BASE64.encode(key().public_key()));
    let others = r#"{"kty":"EC","crv":"P-521","x":"AQ","y":"AQ"},{"kty":"RSA","n":"AQ","e":"AQ"}"#;
    format!(r#"{{"keys":[{others},{own}]}}"#).into()
}

fn sign(header: &[u8], claims: &[u8]) -> Vec<u8> {
    let message = format!("{}.{}", BASE64.encode(header), BASE64.encode(claims));
    format!("{message}.{}", BASE64.encode(key().sign(message.as_bytes()))).into()
}

#[test]
fn each_seed_is_valid_in_its_own_role() {
    for (role, seed) in seeds().iter().enumerate() {
        assert!(accepted_as(seed)[role], "seed {role}");
    }
}
