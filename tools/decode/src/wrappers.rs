//! Removes the compression and the headers around a payload. Each is recognized by its first bytes.

use std::borrow::Cow;
use std::io::{self, Read};

use flate2::bufread::MultiGzDecoder;

use crate::{Error, Format, WRAPPERS_MAX};

/// Returns the wrappers, outermost first, and the payload. All decompressions together yield at most `bytes_max`.
pub fn remove(data: &[u8], bytes_max: usize) -> Result<(Vec<Format>, Cow<'_, [u8]>), Error> {
    let mut formats = Vec::new();
    let mut payload = Cow::Borrowed(data);
    let mut bytes_left = bytes_max;
    while let Some((format, inner)) = remove_one(&payload, bytes_left)? {
        if formats.len() == WRAPPERS_MAX {
            return Err(Error::TooManyWrappers);
        }
        bytes_left = bytes_left.checked_sub(inner.len()).ok_or(Error::TooLarge(format, bytes_max))?;
        formats.push(format);
        payload = Cow::Owned(inner);
    }
    Ok((formats, payload))
}

/// Returns the outermost wrapper and its content, which ends one byte after `bytes_max`.
fn remove_one(data: &[u8], bytes_max: usize) -> Result<Option<(Format, Vec<u8>)>, Error> {
    let Some((format, reader)) = open(data) else { return Ok(None) };
    let mut inner = Vec::new();
    reader
        .and_then(|reader| reader.take(bytes_max as u64 + 1).read_to_end(&mut inner))
        .map_err(|error| Error::Damaged(format, error.to_string()))?;
    Ok(Some((format, inner)))
}

fn open(data: &[u8]) -> Option<(Format, io::Result<Box<dyn Read + '_>>)> {
    match data {
        [0x1f, 0x8b, 8, ..] => Some((Format::Gzip, Ok(Box::new(MultiGzDecoder::new(data))))),
        [0x28, 0xb5, 0x2f, 0xfd, ..] => {
            Some((Format::Zstd, zstd::Decoder::with_buffer(data).map(|decoder| Box::new(decoder) as _)))
        }
        _ => Some((Format::HBase, Ok(Box::new(after_hbase_header(data)?)))),
    }
}

/// HBase writes 0xff, the length of the writer's id, that id, and `PBUF`.
fn after_hbase_header(data: &[u8]) -> Option<&[u8]> {
    let (length, rest) = data.strip_prefix(&[0xff])?.split_first_chunk()?;
    rest.get(usize::try_from(u32::from_be_bytes(*length)).ok()?..)?.strip_prefix(b"PBUF")
}
