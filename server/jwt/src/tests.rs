//! Tests the verifier with the examples of RFC 7515 and RFC 8037, and with tokens signed by the latter's example key.
//! tests/e2e/jwt covers every algorithm with the tokens of another library.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD as BASE64, Engine};
use quorate_core::error::ErrorCause;
use ring::signature::Ed25519KeyPair;
use serde_json::{Value, json};

use super::*;
use crate::signatures::Algorithm;

const NOW: Timestamp = Timestamp(1_000_000);
/// The public keys of RFC 8037, A.2, and RFC 7515, A.3.
const KEYS: &str = r#"{"keys": [
    {"kty": "OKP", "crv": "Ed25519", "x": "11qYAYKxCrfVS_7TyWQHOg7hcvPapiMlrwIaaPcHURo"},
    {"kty": "EC", "crv": "P-256", "x": "f83OJ3D2xF1Bg8vub9tLe1gHMzV76e8Tus9uPHvRVEU",
     "y": "x_FEzRu9m36HLN_tue659LNpXW6pCyStikYjKIWI5a0"}]}"#;
/// The claims of RFC 7515's examples.
const RFC_CLAIMS: &str =
    "eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ";

fn verify(token: &str) -> Result<Vec<Identity>, Error> {
    verify_with_keys(token.as_bytes(), KEYS.as_bytes(), "quorate", NOW)
}

/// Signs valid claims, of which one is set to `value`.
fn sign(header: Value, claim: &str, value: Value) -> String {
    let mut claims = json!({ "aud": "quorate", "sub": "ann", "exp": 1001 });
    claims[claim] = value;
    let seed = BASE64.decode("nWGxne_9WmC6hEr0kuwsxERJxWl7MmkZcDusAxyuf2A").expect("base64");
    let message = format!("{}.{}", BASE64.encode(header.to_string()), BASE64.encode(claims.to_string()));
    let signature = Ed25519KeyPair::from_seed_unchecked(&seed).expect("a key").sign(message.as_bytes());
    format!("{message}.{}", BASE64.encode(signature))
}

fn with_claim(claim: &str, value: Value) -> Result<Vec<Identity>, Error> {
    verify(&sign(json!({ "alg": "EdDSA" }), claim, value))
}

#[test]
fn the_signatures_of_the_rfcs_verify_only_with_their_own_key_and_message() {
    let keys = keys::parse(KEYS.as_bytes(), &IssuerSettings::default()).expect("a key set");
    let examples = [
        (
            Algorithm::Ed25519,
            "eyJhbGciOiJFZERTQSJ9.RXhhbXBsZSBvZiBFZDI1NTE5IHNpZ25pbmc".to_owned(),
            "hgyY0il_MGCjP0JzlnLWG1PPOt7-09PGcvMg3AIbQR6dWbhijcNR4ki4iylGjg5BhVsPt9g7sVvpAr_MuM0KAg",
        ),
        (
            Algorithm::ES256,
            format!("eyJhbGciOiJFUzI1NiJ9.{RFC_CLAIMS}"),
            "DtEhU3ljbEg8L38VWAfUAqOyKAM6-Xx-F4GawxaepmXFCgfTjDxw5djxLa8ISlSApmWQxfKTUJqPP3-Kg6NU1Q",
        ),
    ];
    for (index, (algorithm, message, signature)) in examples.into_iter().enumerate() {
        let signature = BASE64.decode(signature).expect("base64");
        assert!(keys[index].public.verifies(algorithm, message.as_bytes(), &signature));
        assert!(!keys[index].public.verifies(algorithm, &message.as_bytes()[1..], &signature));
        assert!(!keys[1 - index].public.verifies(algorithm, message.as_bytes(), &signature));
    }
}

#[test]
fn the_unsecured_and_symmetric_examples_are_rejected_for_their_algorithm() {
    for token in [
        format!("eyJhbGciOiJub25lIn0.{RFC_CLAIMS}."),
        format!(
            "eyJ0eXAiOiJKV1QiLA0KICJhbGciOiJIUzI1NiJ9.{RFC_CLAIMS}.dBjftJeZ4CVP-mB92K27uhbUJU1p1r_wW1gFWFOEjXk"
        ),
    ] {
        assert!(verify(&token).expect_err(&token).detail.contains("(alg)"));
    }
}

#[test]
fn a_wrong_algorithm_or_a_critical_header_is_rejected() {
    for header in [json!({ "alg": "ES256" }), json!({ "alg": "EdDSA", "crit": ["exp"] })] {
        assert!(verify(&sign(header.clone(), "iss", json!("a"))).is_err(), "{header}");
    }
}

#[test]
fn each_claim_is_checked() {
    let claims = [
        ("iss", json!(["a", ""]), json!([7, null, ["a"], {}])),
        ("aud", json!([["other", "quorate"]]), json!(["other", [], null])),
        ("sub", json!(["bob"]), json!(["", "a*", "a\n", 7])),
        ("exp", json!([1000.5, 1e300]), json!([1000, -1e300, "2000"])),
        ("nbf", json!([1060]), json!([1061, 1e300, "0"])),
    ];
    for (claim, valid, invalid) in claims {
        for value in valid.as_array().expect("a list") {
            assert!(with_claim(claim, value.clone()).is_ok(), "{claim}: {value}");
        }
        for value in invalid.as_array().expect("a list") {
            let error = with_claim(claim, value.clone()).expect_err(&format!("{claim}: {value}"));
            assert!(error.detail.contains(claim), "{error}");
            let has_expired = claim == "exp" && value.is_number();
            assert_eq!(ErrorCause::of(&error) == ErrorCause::CredentialExpired, has_expired, "{error}");
        }
    }
}

#[test]
fn a_token_proves_its_subject_and_its_valid_groups() {
    let identities = with_claim("groups", json!(["ops", "*", 7])).expect("a valid token");
    let names = identities.iter().filter(|identity| Proof::of(identity).is_none());
    assert_eq!(Vec::from_iter(names.map(|identity| &identity.id)), ["any:ann", "any:ops"]);
}
