//! Lets webpki verify an X.509 version 1 certificate, as `openssl x509 -req` makes it without extensions.
//!
//! webpki parses only version 3, which differs from version 1 by the version field alone. So it gets a copy
//! with that field, and the issuer's signature is verified over the original bytes. All other rules of path
//! validation then apply unchanged.

use rustls::pki_types::{
    AlgorithmIdentifier, CertificateDer, InvalidSignature, SignatureVerificationAlgorithm,
};

use crate::der;

/// The field `[0] INTEGER 2`, which means version 3.
const VERSION_3: &[u8] = &[0xa0, 3, 2, 1, 2];

/// A copy of a certificate that was edited so that webpki accepts it.
#[derive(Debug)]
pub struct Upgraded {
    /// The copy. It has the original's key, so it can verify a handshake's signature.
    pub der: CertificateDer<'static>,
    signed_original: Vec<u8>,
    signed_copy: Vec<u8>,
}

impl Upgraded {
    /// Returns `None` unless `certificate` has version 1.
    pub fn of(certificate: &[u8]) -> Option<Upgraded> {
        Upgraded::edited(certificate, |signed| {
            let fields = der::contents(signed).filter(|fields| fields.first() != VERSION_3.first())?;
            Some(der::sequence(&[VERSION_3, fields]))
        })
    }

    /// Returns a copy of `certificate` whose signed part is the result of `edit`.
    pub(crate) fn edited(
        certificate: &[u8],
        edit: impl FnOnce(&[u8]) -> Option<Vec<u8>>,
    ) -> Option<Upgraded> {
        let [signed, algorithm, signature] = der::fields(certificate)?[..] else { return None };
        let signed_copy = edit(signed)?;
        let der = der::sequence(&[&signed_copy, algorithm, signature]).into();
        Some(Upgraded { der, signed_original: signed.to_vec(), signed_copy })
    }
}

/// A signature algorithm that verifies the original in place of an [`Upgraded`] copy.
#[derive(Debug)]
pub(crate) struct OverOriginal<'a>(pub &'a dyn SignatureVerificationAlgorithm, pub &'a [&'a Upgraded]);

impl SignatureVerificationAlgorithm for OverOriginal<'_> {
    fn verify_signature(&self, key: &[u8], message: &[u8], signature: &[u8]) -> Result<(), InvalidSignature> {
        // Two certificates can have the same copy, so the signature must be the same too.
        let upgraded = self
            .1
            .iter()
            .find(|upgraded| upgraded.signed_copy == message && upgraded.der.ends_with(signature));
        self.0.verify_signature(
            key,
            upgraded.map_or(message, |upgraded| &upgraded.signed_original),
            signature,
        )
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        self.0.public_key_alg_id()
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}
