//! Compresses and decompresses gRPC messages. tonic's own codec is not used for this, because it blocks a
//! tokio worker thread, and its allocations cannot be counted against the per-client memory limit.

use std::io::{self, Read, Write};

use bytes::Bytes;
use flate2::bufread::GzDecoder;
use flate2::write::GzEncoder;
use http::HeaderMap;

/// The base-2 logarithm of the largest zstd window that a request may use. The decoder allocates the window
/// before it produces output. 8 MiB covers every compression level up to 19.
const ZSTD_WINDOW_LOG_MAX: u32 = 23;

/// A supported `grpc-encoding`.
#[derive(Clone, Copy, Debug)]
pub(super) enum Compression {
    Gzip,
    Zstd,
}

impl Compression {
    /// Returns the compression that the headers of a request or response name.
    pub fn of(headers: &HeaderMap) -> Option<Compression> {
        match headers.get("grpc-encoding")?.as_bytes() {
            b"gzip" => Some(Compression::Gzip),
            b"zstd" => Some(Compression::Zstd),
            _ => None,
        }
    }

    /// Returns a reader of the uncompressed contents.
    pub fn decompressor(self, compressed: &[u8]) -> io::Result<Box<dyn Read + Send + '_>> {
        Ok(match self {
            Compression::Gzip => Box::new(GzDecoder::new(compressed)),
            Compression::Zstd => {
                let mut decoder = zstd::Decoder::with_buffer(compressed)?;
                decoder.window_log_max(ZSTD_WINDOW_LOG_MAX)?;
                Box::new(decoder)
            }
        })
    }

    /// Appends the compressed concatenation of `parts` to `out`.
    pub fn compress(self, parts: &[Bytes], out: &mut Vec<u8>) -> io::Result<()> {
        match self {
            Compression::Gzip => {
                let mut encoder = GzEncoder::new(out, flate2::Compression::default());
                parts.iter().try_for_each(|part| encoder.write_all(part))?;
                encoder.finish().map(drop)
            }
            Compression::Zstd => {
                let mut encoder = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                parts.iter().try_for_each(|part| encoder.write_all(part))?;
                encoder.finish().map(drop)
            }
        }
    }
}
