//! The encoded body of a result that many clients get.

use std::io::Read;
use std::sync::Arc;

use axum::http::header;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use flate2::Compression;
use flate2::bufread::GzEncoder;
use quorate_coordination::client_memory::SharedCharge;
use quorate_runtime::threads::long_work;
use tokio::sync::OnceCell;

use crate::failure::Failure;
use crate::request::Call;

pub const JSON: [(header::HeaderName, &str); 2] =
    [(header::CONTENT_TYPE, "application/json"), (header::VARY, "Accept-Encoding")];
/// A smaller body fits into one packet.
const GZIP_BYTES_MIN: usize = 1400;

/// A JSON document. It counts once towards the member's limit on unsent response bytes, however many clients it is
/// being sent to. Cheap to clone.
#[derive(Clone)]
pub struct SharedBody {
    pub json: Bytes,
    charge: SharedCharge,
    gzip: Arc<OnceCell<(Bytes, SharedCharge)>>,
}

impl SharedBody {
    pub fn new(json: Bytes) -> SharedBody {
        SharedBody { json, charge: SharedCharge::default(), gzip: Arc::default() }
    }

    /// Returns a response with this body. With `uses_gzip`, it is compressed, once for all clients.
    pub async fn respond(&self, call: &Call<'_>, uses_gzip: bool) -> Result<Response, Failure> {
        if !uses_gzip || self.json.len() < GZIP_BYTES_MIN {
            return Ok((JSON, call.backlog().hold_shared(self.json.clone(), &self.charge)?).into_response());
        }
        let compress = || {
            let mut compressed = Vec::new();
            // All clients share the result, so the smaller output is worth the extra time over level 1.
            GzEncoder::new(&self.json[..], Compression::new(2))
                .read_to_end(&mut compressed)
                .expect("memory is readable");
            (compressed.into(), SharedCharge::default())
        };
        let (body, charge) = self.gzip.get_or_init(|| Box::pin(long_work(compress))).await;
        let body = call.backlog().hold_shared(body.clone(), charge)?;
        Ok((JSON, [(header::CONTENT_ENCODING, "gzip")], body).into_response())
    }
}
