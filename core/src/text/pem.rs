//! Diagnoses a file that should contain a PEM certificate or private key but does not.

/// The PEM label of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";
/// The suffix shared by the PEM labels of all private key types.
pub const PRIVATE_KEY: &str = "PRIVATE KEY";

/// Explains why the file `name` has no PEM section with this `label`, and how to fix it. The result is
/// meant to follow the file name in a message.
pub fn diagnose(name: &str, contents: &[u8], label: &str) -> String {
    let decoded = super::decode(contents);
    let text = decoded.as_deref().unwrap_or_default();
    let kind = if label == CERTIFICATE { "x509" } else { "pkey" };
    let kinds = text.split("-----BEGIN ").skip(1).filter_map(|rest| rest.split_once("-----"));
    let kinds: Vec<&str> = kinds.map(|(kind, _)| kind).collect();
    match contents {
        [] => "is empty: write the PEM text into it".into(),
        [0x30, 0x82, _, _, 2, 1, 3, ..] => {
            format!("is PKCS12, but PEM is required; convert it with openssl pkcs12 -nodes -in {name} -out {name}.pem")
        }
        [0x30, ..] => {
            format!("is DER, but PEM is required; convert it with openssl {kind} -inform der -in {name} -out {name}.pem")
        }
        [0xfe, 0xed, ..] => {
            "is a Java keystore, but PEM is required; convert it to PKCS12 with keytool -importkeystore, then run openssl pkcs12 -nodes"
                .into()
        }
        _ if let Err(error) = &decoded => format!("is not PEM text, because {error}"),
        _ if text.contains("ENCRYPTED") => {
            format!(
                "is encrypted, which is not supported; decrypt it with openssl pkey -in {name} -out {name}.pem"
            )
        }
        _ if text.starts_with("PuTTY-User-Key-File") || kinds.contains(&"OPENSSH PRIVATE KEY") => {
            "is an SSH key; create a TLS key with quorate tls create-cert or openssl genpkey".into()
        }
        _ => match kinds.first() {
            Some(first) if !first.ends_with(label) => {
                format!("contains no {}, but a {}", label.to_lowercase(), first.to_lowercase())
            }
            Some(_) => {
                "is a damaged PEM file: each BEGIN and END must start a line of its own, without indentation".into()
            }
            None => format!("is not a PEM file: it has no -----BEGIN {label}----- line"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_wrong_file_is_diagnosed() {
        for (contents, label, message) in [
            (&b""[..], CERTIFICATE, "empty"),
            (b"\x30\x82\x01", CERTIFICATE, "openssl x509"),
            (b"\x30\x82\x09\x7f\x02\x01\x03\x30", CERTIFICATE, "openssl pkcs12"),
            (b"\xfe\xed\xfe\xed", PRIVATE_KEY, "keytool"),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n", PRIVATE_KEY, "is encrypted"),
            (b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n", PRIVATE_KEY, "is encrypted"),
            (b"-----BEGIN OPENSSH PRIVATE KEY-----\n", PRIVATE_KEY, "SSH"),
            (b"-----BEGIN CERTIFICATE-----\n", PRIVATE_KEY, "but a certificate"),
            (b"-----BEGIN CERTIFICATE-----\n", CERTIFICATE, "damaged"),
            (b"-\0-\0", CERTIFICATE, "UTF-8"),
            (b"hello", CERTIFICATE, "is not a PEM file"),
        ] {
            let reason = diagnose("f", contents, label);
            assert!(reason.contains(message), "{message}: {reason}");
        }
    }
}
