//! Splits and joins DER sequences, to replace one field and keep the bytes of the others.

use x509_parser::asn1_rs::{Any, FromDer};

/// Splits `bytes` after its first DER element.
pub fn split_first(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (rest, _) = Any::from_der(bytes).ok()?;
    Some(bytes.split_at(bytes.len() - rest.len()))
}

/// Returns the contents of an element, without its tag and length.
pub fn contents(element: &[u8]) -> Option<&[u8]> {
    Any::from_der(element).ok().filter(|(rest, _)| rest.is_empty()).map(|(_, element)| element.data)
}

/// Returns the encoded fields of a sequence.
pub fn fields(sequence: &[u8]) -> Option<Vec<&[u8]>> {
    let (mut rest, mut fields) = (contents(sequence)?, Vec::new());
    while !rest.is_empty() {
        let (field, after) = split_first(rest)?;
        fields.push(field);
        rest = after;
    }
    Some(fields)
}

/// Joins encoded fields into a sequence.
pub fn sequence(fields: &[&[u8]]) -> Vec<u8> {
    yasna::construct_der(|out| {
        out.write_sequence(|out| fields.iter().for_each(|field| out.next().write_der(field)))
    })
}

/// Encodes an OCTET STRING.
pub fn octets(bytes: &[u8]) -> Vec<u8> {
    yasna::construct_der(|out| out.write_bytes(bytes))
}

/// Wraps an element in the explicit tag `[number]`.
pub fn tagged(number: u64, element: &[u8]) -> Vec<u8> {
    yasna::construct_der(|out| out.write_tagged(yasna::Tag::context(number), |out| out.write_der(element)))
}
