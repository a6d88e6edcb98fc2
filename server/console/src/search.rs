//! Searches node names and values in a subtree. Each request scans part of the subtree and returns a cursor
//! from which the next request continues.

use std::time::Duration;

use axum::Json;
use quorate_core::error::Error;
use quorate_core::operations::request::ReadRequest;
use quorate_decode::{Gap, Searched};
use quorate_frontends::listing::{Cursor, Visit};
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use crate::decoded::BYTES_MAX;
use crate::request::{JsonResult, Principal};

/// The maximum time that one request spends scanning. The scan ends earlier if it finds [`FOUND_MAX`]
/// matches.
const SCAN_TIME_MAX: Duration = Duration::from_millis(50);
const FOUND_MAX: usize = 100;
/// The number of nodes scanned before yielding to other tasks.
const YIELD_INTERVAL: u64 = 100;
/// The maximum length of the search text, in bytes.
const TEXT_BYTES_MAX: usize = 1000;

/// The query of `GET /api/search`.
#[derive(Debug, Deserialize)]
pub struct SearchQuery {
    path: String,
    /// The text to find in node names and values, ignoring case.
    text: String,
    /// Resumes the search after the node with this path.
    after: Option<String>,
}

/// The matches in one part of the subtree.
#[derive(Debug, Default, Serialize)]
pub struct FoundJson {
    found: Vec<HitJson>,
    /// The number of nodes scanned.
    seen: u64,
    /// The number of values that are damaged, or beyond the limits of decoding.
    #[serde(skip_serializing_if = "is_zero")]
    undecoded: u64,
    /// The number of binary values, of which only the raw bytes were searched.
    #[serde(skip_serializing_if = "is_zero")]
    binary: u64,
    /// The number of nodes that the principal may not read.
    #[serde(skip_serializing_if = "is_zero")]
    denied: u64,
    /// The cursor for the next request, or `None` when the search is complete.
    after: Option<String>,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

#[derive(Debug, Serialize)]
struct HitJson {
    path: String,
    /// An excerpt around the match, if the node's value matched.
    value: Option<String>,
}

/// Scans the next part of the subtree and returns its matches.
pub async fn search(principal: Principal, query: SearchQuery) -> JsonResult<FoundJson> {
    let text = query.text.to_lowercase();
    if text.is_empty() || text.len() > TEXT_BYTES_MAX {
        let detail =
            format!("the search text is {} bytes long; it must be 1 to {TEXT_BYTES_MAX} bytes", text.len());
        return Err(Error::bad_arguments(detail).into());
    }
    // Report an error if the subtree's root is missing or unreadable; the traversal would skip it silently.
    principal.read(&ReadRequest::Exists { path: query.path.clone(), watch: None }).await?;
    let began = Instant::now();
    let mut cursor = Cursor::new(&query.path, query.after.as_deref(), usize::MAX);
    let mut response = FoundJson::default();
    while let Some(Visit { path, node, is_denied, .. }) = cursor.next(&mut principal.lister(true)).await? {
        response.seen += 1;
        response.denied += u64::from(is_denied);
        let searched = Searched::new(node.data.as_deref(), BYTES_MAX);
        let value = searched.find(|value| excerpt(&value.to_lowercase(), &text));
        let is_in = |name: &str| name.to_lowercase().contains(&text);
        if value.is_some() || is_in(&node.name) || is_in(&quorate_decode::name(&node.name)) {
            response.found.push(HitJson { path: path.clone(), value });
        } else {
            match searched.gap() {
                Some(Gap::Undecoded(_)) => response.undecoded += 1,
                Some(Gap::Binary) => response.binary += 1,
                None => {}
            }
        }
        if response.found.len() == FOUND_MAX || began.elapsed() > SCAN_TIME_MAX {
            response.after = Some(path);
            break;
        }
        if response.seen.is_multiple_of(YIELD_INTERVAL) {
            yield_now().await;
        }
    }
    Ok(Json(response))
}

/// The number of characters of context on each side of a match.
const CONTEXT_CHARS: usize = 40;

fn excerpt(value: &str, text: &str) -> Option<String> {
    let start = value.find(text)?;
    let before = value[..start].char_indices().rev().nth(CONTEXT_CHARS).map_or(0, |(index, _)| index);
    let end = start + text.len();
    let after = value[end..].char_indices().nth(CONTEXT_CHARS).map_or(value.len(), |(index, _)| end + index);
    Some(value[before..after].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_short_and_ends_on_character_boundaries() {
        let long = "ü".repeat(100);
        let found = excerpt(&format!("{long}needle{long}"), "needle").expect("the text contains the needle");
        assert_eq!(found.chars().count(), 41 + 6 + 40);
        assert_eq!(excerpt("a needle", "needle").as_deref(), Some("a needle"));
        assert_eq!(excerpt("a", "needle"), None);
    }
}
