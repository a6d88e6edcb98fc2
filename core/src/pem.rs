//! Says what a file is that should hold certificates or a key as PEM, and does not.

/// What stands in front of a certificate.
pub const CERTIFICATE: &str = "CERTIFICATE";
/// What a private key's first line ends with, whatever its kind.
pub const PRIVATE_KEY: &str = "PRIVATE KEY";

/// Why nothing `wanted` was found in the file called `name`, and what helps.
pub fn why_not(name: &str, contents: &[u8], wanted: &str) -> String {
    let text = String::from_utf8_lossy(contents);
    let kind = if wanted == CERTIFICATE { "x509" } else { "pkey" };
    let kinds = text.split("-----BEGIN ").skip(1).filter_map(|rest| rest.split_once("-----"));
    let kinds: Vec<&str> = kinds.map(|(kind, _)| kind).collect();
    match contents {
        [] => "is empty: write the PEM text into it".into(),
        [0x30, 0x82, _, _, 2, 1, 3, ..] => {
            format!("is PKCS12, and PEM is needed: openssl pkcs12 -nodes -in {name} -out {name}.pem")
        }
        [0x30, ..] => {
            format!("is DER, and PEM is needed: openssl {kind} -inform der -in {name} -out {name}.pem")
        }
        [0xfe, 0xed, ..] => {
            "is a Java keystore, and PEM is needed: keytool -importkeystore to PKCS12, then openssl pkcs12 -nodes"
                .into()
        }
        _ if text.contains("ENCRYPTED") => {
            format!(
                "is encrypted, and nobody is there to type its password: openssl pkey -in {name} -out {name}.pem"
            )
        }
        _ if text.starts_with("PuTTY-User-Key-File") || kinds.contains(&"OPENSSH PRIVATE KEY") => {
            "is a key for SSH; make one for TLS: quorate tls create-cert, or openssl genpkey".into()
        }
        _ => match kinds.first() {
            Some(first) if !first.ends_with(wanted) => {
                format!("holds no {}, but a {}", wanted.to_lowercase(), first.to_lowercase())
            }
            Some(_) => "is a damaged PEM file: copy it again".into(),
            None => format!("is no PEM file: no -----BEGIN {wanted}-----"),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_file_is_told_by_name() {
        for (contents, wanted, said) in [
            (&b""[..], CERTIFICATE, "empty"),
            (b"\x30\x82\x01", CERTIFICATE, "openssl x509"),
            (b"\x30\x82\x09\x7f\x02\x01\x03\x30", CERTIFICATE, "openssl pkcs12"),
            (b"\xfe\xed\xfe\xed", PRIVATE_KEY, "keytool"),
            (b"-----BEGIN ENCRYPTED PRIVATE KEY-----\n", PRIVATE_KEY, "is encrypted"),
            (b"-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n", PRIVATE_KEY, "is encrypted"),
            (b"-----BEGIN OPENSSH PRIVATE KEY-----\n", PRIVATE_KEY, "SSH"),
            (b"-----BEGIN CERTIFICATE-----\n", PRIVATE_KEY, "but a certificate"),
            (b"-----BEGIN CERTIFICATE-----\n", CERTIFICATE, "damaged"),
            (b"hello", CERTIFICATE, "is no PEM file"),
        ] {
            let reason = why_not("f", contents, wanted);
            assert!(reason.contains(said), "{said}: {reason}");
        }
    }
}
