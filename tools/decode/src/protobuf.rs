//! Converts protobuf to JSON without a schema. The keys are field numbers, and a repeated field is an array.
//!
//! The wire format does not distinguish a string from a message, nor a signed number or a float from an unsigned
//! one. So numbers are shown as unsigned, and the rest is a guess.

use std::collections::BTreeMap;

use prost::bytes::Buf;
use prost::encoding::{WireType, decode_key, decode_varint};
use quorate_core::text::human::hex;
use serde::Serialize;

use crate::{DEPTH_MAX, Error, FIELDS_MAX, Format, Json, count_controls};

/// A field's value in the wire format.
enum Wire<'a> {
    Number(u64),
    Bytes(&'a [u8]),
}

#[derive(Serialize)]
#[serde(untagged)]
enum Value<'a> {
    Number(u64),
    Text(&'a str),
    Hex(String),
    Message(BTreeMap<u32, Value<'a>>),
    Repeated(Vec<Value<'a>>),
}

/// Returns `None` unless all of `data` is a message.
pub fn to_json(data: &[u8]) -> Result<Option<Json>, Error> {
    let mut fields_left = FIELDS_MAX;
    Ok(message(data, 1, &mut fields_left)?.as_ref().map(Json::of))
}

fn message<'a>(
    mut data: &'a [u8],
    depth: usize,
    fields_left: &mut usize,
) -> Result<Option<Value<'a>>, Error> {
    // Only a valid message counts towards the limits.
    let mut rest = data;
    let mut count = 0;
    while !rest.is_empty() {
        if next_field(&mut rest).is_none() {
            return Ok(None);
        }
        count += 1;
    }
    if depth > DEPTH_MAX {
        return Err(Error::TooDeep(Format::Protobuf));
    }
    *fields_left = fields_left.checked_sub(count).ok_or(Error::TooManyFields)?;

    let mut fields = BTreeMap::new();
    while let Some((number, wire)) = next_field(&mut data) {
        let value = match wire {
            Wire::Number(number) => Value::Number(number),
            Wire::Bytes(bytes) => guess(bytes, depth + 1, fields_left)?,
        };
        let value = match fields.remove(&number) {
            None => value,
            Some(Value::Repeated(mut values)) => {
                values.push(value);
                Value::Repeated(values)
            }
            Some(first) => Value::Repeated(vec![first, value]),
        };
        fields.insert(number, value);
    }
    Ok(Some(Value::Message(fields)))
}

fn guess<'a>(bytes: &'a [u8], depth: usize, fields_left: &mut usize) -> Result<Value<'a>, Error> {
    // Many short words are valid messages. But real messages have small field numbers, which are control characters.
    let is_printable = bytes.iter().all(|byte| *byte >= b' ');
    if is_printable && let Ok(text) = str::from_utf8(bytes) {
        return Ok(Value::Text(text));
    }
    Ok(message(bytes, depth, fields_left)?.unwrap_or_else(|| match str::from_utf8(bytes) {
        Ok(text) if count_controls(bytes) == 0 => Value::Text(text),
        _ => Value::Hex(format!("0x{}", hex(bytes))),
    }))
}

fn next_field<'a>(data: &mut &'a [u8]) -> Option<(u32, Wire<'a>)> {
    let (number, wire_type) = decode_key(data).ok()?;
    let wire = match wire_type {
        WireType::Varint => Wire::Number(decode_varint(data).ok()?),
        WireType::SixtyFourBit => Wire::Number(data.try_get_u64_le().ok()?),
        WireType::ThirtyTwoBit => Wire::Number(data.try_get_u32_le().ok()?.into()),
        WireType::LengthDelimited => {
            let length = usize::try_from(decode_varint(data).ok()?).ok()?;
            Wire::Bytes(data.split_off(..length)?)
        }
        // Groups are obsolete, so this is more likely another format.
        WireType::StartGroup | WireType::EndGroup => return None,
    };
    Some((number, wire))
}
