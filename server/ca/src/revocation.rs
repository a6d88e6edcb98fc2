//! Issues certificate revocation lists.

use std::collections::BTreeMap;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};
use x509_parser::extensions::ParsedExtension;
use x509_parser::pem::{Pem, parse_x509_pem};

use crate::{BACKDATE, CaError, CertificateAuthority, parameters};

impl CertificateAuthority {
    /// Returns a revocation list that names `certificates` and everything in the `previous` list. The next
    /// update is due in `days` days. All texts are PEM.
    ///
    /// # Errors
    /// [`CaError::Foreign`] if this CA has not issued `previous` or one of the certificates.
    pub fn revoke(
        &self,
        previous: Option<&str>,
        certificates: &[&str],
        days: u32,
    ) -> Result<String, CaError> {
        let own = decode(&self.certificate, "CA certificate")?;
        let own = own.parse_x509().map_err(|_| CaError::Foreign("CA certificate"))?;
        let period = parameters("", days);
        let (mut revoked, mut number) = (BTreeMap::new(), 0);
        if let Some(previous) = previous {
            let previous = decode(previous, "revocation list")?;
            let list = x509_parser::parse_x509_crl(&previous.contents).ok().map(|(_, list)| list);
            let list = list.filter(|list| list.verify_signature(own.public_key()).is_ok());
            let list = list.ok_or(CaError::Foreign("revocation list"))?;
            number = list.crl_number().and_then(|number| u64::try_from(number).ok()).unwrap_or(0);
            for entry in list.iter_revoked_certificates() {
                revoked.insert(entry.raw_serial().to_vec(), entry.revocation_date.to_datetime());
            }
        }
        for certificate in certificates {
            let certificate = decode(certificate, "certificate")?;
            let issued = certificate.parse_x509().ok().filter(|certificate| {
                !certificate.is_ca() && certificate.verify_signature(Some(own.public_key())).is_ok()
            });
            let serial = issued.ok_or(CaError::Foreign("certificate"))?.raw_serial().to_vec();
            revoked.entry(serial).or_insert(period.not_before + BACKDATE);
        }
        let key_id = own.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::SubjectKeyIdentifier(id) => Some(KeyIdMethod::PreSpecified(id.0.to_vec())),
            _ => None,
        });
        let entries = revoked.into_iter().map(|(serial, revocation_time)| RevokedCertParams {
            serial_number: serial.into(),
            revocation_time,
            reason_code: None,
            invalidity_date: None,
        });
        let list = CertificateRevocationListParams {
            this_update: period.not_before,
            next_update: period.not_after,
            crl_number: number.saturating_add(1).into(),
            issuing_distribution_point: None,
            revoked_certs: entries.collect(),
            key_identifier_method: key_id.unwrap_or(KeyIdMethod::Sha256),
        };
        Ok(list.signed_by(&self.issuer)?.pem()?)
    }
}

fn decode(text: &str, kind: &'static str) -> Result<Pem, CaError> {
    parse_x509_pem(text.as_bytes()).map(|(_, pem)| pem).map_err(|_| CaError::Foreign(kind))
}
