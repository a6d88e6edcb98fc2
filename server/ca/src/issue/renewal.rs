//! Renews a certificate: a new key and validity period, with the same subject, names and usages.

use base64::prelude::{BASE64_STANDARD, Engine};
use rcgen::{CustomExtension, IsCa, KeyPair, KeyUsagePurpose, SigningKey};
use x509_parser::oid_registry::{OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_SUBJECT_ALT_NAME};

use super::{CaError, CertificateAuthority, Pair, new_key, parameters};
use crate::bundle::Bundle;
use crate::der;

/// The position of the subject among the signed fields of a version 3 certificate.
const SUBJECT_FIELD: usize = 5;

impl CertificateAuthority {
    /// Issues a successor to the first certificate in the PEM text `certificate`, which may be expired or come
    /// from another CA. `lists` holds revocation lists, as PEM.
    ///
    /// # Errors
    /// The text has no certificate, or the certificate is a CA's or is revoked.
    pub fn renew(&self, certificate: &str, lists: &str, days: u32) -> Result<Pair, CaError> {
        self.check_time()?;
        let old = Bundle::parse(certificate.as_bytes(), "").certificates.into_iter().next();
        let old = old.ok_or(CaError::Invalid("the file contains no certificate"))?;
        if old.is_ca {
            return Err(CaError::Invalid(
                "this is a CA certificate; to replace a CA, create another and rotate to it",
            ));
        }
        if CertificateAuthority::is_revoked(certificate, lists) {
            return Err(CaError::Invalid(
                "the certificate is revoked; to admit its owner again, use `quorate tls create-cert`",
            ));
        }
        let (old, mut parameters) = (old.parsed(), parameters("", days));
        parameters.use_authority_key_identifier_extension = true;
        parameters.is_ca = IsCa::ExplicitNoCa;
        parameters.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        let kept = [OID_X509_EXT_SUBJECT_ALT_NAME, OID_X509_EXT_EXTENDED_KEY_USAGE];
        for extension in old.extensions().iter().filter(|extension| kept.contains(&extension.oid)) {
            let oid: Vec<u64> = extension.oid.iter().into_iter().flatten().collect();
            let mut copy = CustomExtension::from_oid_content(&oid, extension.value.to_vec());
            copy.set_criticality(extension.critical);
            parameters.custom_extensions.push(copy);
        }
        let key = new_key()?;
        // rcgen cannot write a subject that repeats an attribute, such as OU, so copy its bytes and sign again.
        let draft = parameters.signed_by(&key, &self.issuer)?;
        let outer = der::fields(draft.der()).expect("rcgen writes DER");
        let mut fields = der::fields(outer[0]).expect("rcgen writes DER");
        fields[SUBJECT_FIELD] = old.subject().as_raw();
        let signed = der::sequence(&fields);
        let signature = self.issuer.key().sign(&signed)?;
        let signature = yasna::construct_der(|out| out.write_bitvec_bytes(&signature, 8 * signature.len()));
        Ok(self.pair(&der::sequence(&[&signed, outer[1], &signature]), &key))
    }

    /// Returns an issued certificate, followed by this CA's if that is an intermediate, with its key.
    pub(super) fn pair(&self, certificate: &[u8], key: &KeyPair) -> Pair {
        let mut certificate = pem(certificate);
        if !self.certificate.issuer.matches(&self.certificate.subject) {
            certificate += &pem(&self.certificate.der);
        }
        Pair { certificate, key: key.serialize_pem() }
    }
}

fn pem(certificate: &[u8]) -> String {
    let lines: Vec<String> = certificate.chunks(48).map(|line| BASE64_STANDARD.encode(line)).collect();
    format!("-----BEGIN CERTIFICATE-----\n{}\n-----END CERTIFICATE-----\n", lines.join("\n"))
}
