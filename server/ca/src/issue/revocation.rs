//! Issues certificate revocation lists.

use std::collections::BTreeMap;

use rcgen::{CertificateRevocationListParams, KeyIdMethod, RevokedCertParams};

use super::{BACKDATE, CaError, CertificateAuthority, parameters};
use crate::bundle::Bundle;

impl CertificateAuthority {
    /// Returns whether one of the revocation `lists` names the first certificate in `certificate`. Both are PEM.
    pub fn is_revoked(certificate: &str, lists: &str) -> bool {
        let lists = Bundle::parse(lists.as_bytes(), "").lists;
        let certificates = Bundle::parse(certificate.as_bytes(), "").certificates;
        certificates.first().is_some_and(|first| lists.iter().any(|list| list.names(first)))
    }

    /// Returns a revocation list that contains `certificates` and all entries of the `previous` list. The new
    /// list's next update is due in `days` days. The inputs and the result are PEM. An element of
    /// `certificates` may be a chain, in which case every certificate except those of CAs is revoked.
    ///
    /// # Errors
    /// Returns [`CaError::Foreign`] if this CA has not issued `previous` or one of the certificates.
    pub fn revoke(
        &self,
        previous: Option<&str>,
        certificates: &[&str],
        days: u32,
    ) -> Result<String, CaError> {
        let own = self.certificate.parsed();
        let period = parameters("", days);
        let (mut revoked, mut number) = (BTreeMap::new(), 0);
        if let Some(previous) = previous {
            let previous = Bundle::parse(previous.as_bytes(), "");
            let list = match (&previous.lists[..], &previous.damage) {
                ([list], None) if list.is_signed_by(&self.certificate) => list.parsed(),
                ([_, _, ..], _) => {
                    return Err(CaError::Invalid(
                        "the file holds several revocation lists, but must hold only this CA's; combine lists in another file",
                    ));
                }
                _ => return Err(CaError::Foreign("revocation list")),
            };
            number = list.crl_number().and_then(|number| u64::try_from(number).ok()).unwrap_or(0);
            for entry in list.iter_revoked_certificates() {
                revoked.insert(entry.raw_serial().to_vec(), entry.revocation_date.to_datetime());
            }
        }
        for text in certificates {
            let bundle = Bundle::parse(text.as_bytes(), "");
            let leaves: Vec<_> =
                bundle.certificates.iter().map(|one| one.parsed()).filter(|one| !one.is_ca()).collect();
            if leaves.is_empty() || bundle.damage.is_some() {
                return Err(CaError::Foreign("certificate"));
            }
            for leaf in leaves {
                leaf.verify_signature(Some(own.public_key())).map_err(|_| CaError::Foreign("certificate"))?;
                revoked.entry(leaf.raw_serial().to_vec()).or_insert(period.not_before + BACKDATE);
            }
        }
        let key_id = self.certificate.subject.key_id.clone().map(KeyIdMethod::PreSpecified);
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Owner;

    #[test]
    fn every_certificate_of_a_bundle_is_revoked() {
        let (authority, own) = CertificateAuthority::create("tests", 1).expect("a CA");
        let issue = |name: &str| authority.issue(&Owner::Client(name.into()), 1).expect("issued").certificate;
        let bundle =
            [issue("a"), own.certificate.clone(), issue("b")].map(|pem| pem.trim().to_owned()).concat();
        let list = authority.revoke(None, &[bundle.as_str()], 1).expect("revoked");
        assert_eq!(Bundle::parse(list.as_bytes(), "").lists[0].serials.len(), 2);
        assert!(authority.revoke(None, &[own.certificate.as_str()], 1).is_err());
    }
}
