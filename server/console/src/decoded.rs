//! Decodes compressed and binary values for the Tree page, as `quorate get` does.

use axum::Json;
use serde::{Deserialize, Serialize};

use crate::request::{JsonResult, Principal};

/// The limit on decompressed bytes. It is lower than the CLI's, because decoding occupies a worker of the member.
pub(crate) const BYTES_MAX: usize = 4 << 20;
/// The limit on the text in one response.
const TEXT_BYTES_MAX: usize = 100_000;

/// The query of `GET /api/decoded`.
#[derive(Debug, Deserialize)]
pub struct DecodedQuery {
    path: String,
}

/// A decoded value.
#[derive(Debug, Default, Serialize)]
pub struct DecodedJson {
    /// What was decoded, or why nothing was. Empty if the format is unknown.
    note: String,
    /// `None` if nothing was decoded.
    text: Option<String>,
    is_truncated: bool,
}

/// Returns a node's decoded value.
pub async fn decoded(principal: Principal, query: DecodedQuery) -> JsonResult<DecodedJson> {
    let data = principal.get(&query.path).await?.0.unwrap_or_default();
    Ok(Json(match quorate_decode::value(&data, BYTES_MAX) {
        Err(error) => DecodedJson { note: format!("Not decoded: {error}."), ..DecodedJson::default() },
        Ok(decoded) if decoded.formats.is_empty() => DecodedJson::default(),
        Ok(decoded) => {
            let text = decoded.text().unwrap_or_else(|| {
                quorate_decode::hex_dump(&decoded.payload[..decoded.payload.len().min(TEXT_BYTES_MAX)]).into()
            });
            DecodedJson {
                note: format!("Decoded from {}.", decoded.format_names()),
                is_truncated: text.len() > TEXT_BYTES_MAX,
                text: Some(text[..text.floor_char_boundary(TEXT_BYTES_MAX)].into()),
            }
        }
    }))
}
