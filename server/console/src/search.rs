//! Searches node names and values in a subtree. Each request scans part of the subtree and returns a cursor
//! from which the next request continues.

use std::time::Duration;

use axum::Json;
use bytesize::ByteSize;
use quorate_core::error::Error;
use quorate_core::id::SessionId;
use quorate_core::operations::bulk::NodeKind;
use quorate_core::operations::request::ReadRequest;
use quorate_decode::{Condition, Field, Gap, Query, Searched};
use quorate_frontends::listing::{Cursor, Visit};
use regex_lite::Regex;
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
    /// Options of `quorate find`. Any other text is looked for in names and values, ignoring case, and is also tried
    /// as a condition such as `port=8081`.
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
    let text = query.text.as_str();
    if text.is_empty() || text.len() > TEXT_BYTES_MAX {
        let detail =
            format!("the search text is {} bytes long; it must be 1 to {TEXT_BYTES_MAX} bytes", text.len());
        return Err(Error::bad_arguments(detail).into());
    }
    let options =
        text.starts_with("--").then(|| parse_options(text)).transpose().map_err(Error::bad_arguments)?;
    let condition = text.parse::<Condition>().ok().filter(|_| text.contains('='));
    let lower_case = text.to_lowercase();
    let now_ms = principal.coordinator().view().cluster_time().0;
    // Report an error if the subtree's root is missing or unreadable; the traversal would skip it silently.
    principal.read(&ReadRequest::Exists { path: query.path.clone(), watch: None }).await?;
    let began = Instant::now();
    let mut cursor = Cursor::new(&query.path, query.after.as_deref(), usize::MAX);
    let mut response = FoundJson::default();
    while let Some(Visit { path, node, is_denied, .. }) = cursor.next(&mut principal.lister(true)).await? {
        response.seen += 1;
        response.denied += u64::from(is_denied);
        let searched = Searched::new(node.data.as_deref(), BYTES_MAX);
        let mut value = None;
        let is_match = if let Some(options) = &options {
            // No request shows the kind, but the user may read this node.
            let stored = || principal.coordinator().view().with_state(|state| state.node_image(&path));
            let needs_kind = options.kind.is_some() || options.owner.is_some();
            let kind = needs_kind.then(stored).flatten().map_or(NodeKind::Persistent, |image| image.kind);
            node.stat.is_some_and(|stat| options.matches_metadata(&stat, kind, now_ms))
                && options.matches(&node.name, &searched)
        } else {
            value = searched.find(|value| excerpt(value, &lower_case));
            let is_in = |name: &str| name.to_lowercase().contains(&lower_case);
            value.is_some()
                || is_in(&node.name)
                || is_in(&quorate_decode::name(&node.name))
                || condition.as_ref().is_some_and(|condition| condition.holds(&searched))
        };
        if is_match {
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
    // A later part may have the field, so only a search in one part can tell that none has it.
    if query.after.is_none() && response.after.is_none() {
        let understood = options.iter().flat_map(Query::fields).try_for_each(Field::check_understood);
        understood.map_err(|problem| Error::bad_arguments(format!("{problem}; {}", Field::HINT)))?;
    }
    Ok(Json(response))
}

/// Parses the conditions of `quorate find`.
fn parse_options(text: &str) -> Result<Query, String> {
    let mut words = shlex::split(text).ok_or("the search has an unclosed quote")?.into_iter();
    let mut query = Query::default();
    while let Some(word) = words.next() {
        let (option, value) = match word.split_once('=') {
            Some((option, value)) => (option, value.to_owned()),
            None => (word.as_str(), words.next().ok_or(format!("{word} needs a value"))?),
        };
        let invalid = |expected: &str| format!("invalid {option} {value:?}: {expected}");
        let regex = || Regex::new(&value).map_err(|error| invalid(&error.to_string()));
        let size = || {
            value.parse().map(|ByteSize(bytes)| bytes).map_err(|_| invalid("expected a size, such as 64KiB"))
        };
        // The library takes M for months, and panics on a long sum that is just too large.
        let age = || {
            let age =
                (!value.contains('M') && value.len() <= 20).then(|| humantime::parse_duration(&value).ok());
            age.flatten().ok_or_else(|| invalid("expected a duration, such as 30s or 1d"))
        };
        let kind = ["persistent", "ephemeral", "container", "ttl"].into_iter().find(|kind| *kind == value);
        let is_repeated = match option {
            "--name" => query.name.replace(value.clone()).is_some(),
            "--name-regex" => query.name_regex.replace(regex()?).is_some(),
            "--value" => query.value.replace(value.clone()).is_some(),
            "--value-regex" => query.value_regex.replace(regex()?).is_some(),
            "--contains" => query.contains.replace(value.clone()).is_some(),
            "--older" => query.older.replace(age()?).is_some(),
            "--newer" => query.newer.replace(age()?).is_some(),
            "--larger" => query.larger.replace(size()?).is_some(),
            "--smaller" => query.smaller.replace(size()?).is_some(),
            "--kind" => query
                .kind
                .replace(kind.ok_or_else(|| invalid("expected persistent, ephemeral, container or ttl"))?)
                .is_some(),
            "--owner" => query
                .owner
                .replace(SessionId::from_hex(&value).ok_or_else(|| invalid("expected an id such as 0x1f"))?)
                .is_some(),
            "--where" => {
                query.conditions.push(value.parse().map_err(invalid)?);
                false
            }
            _ => return Err(format!("{option} is not a condition of `quorate find`")),
        };
        if is_repeated {
            return Err(format!("{option} is given twice"));
        }
    }
    Ok(query)
}

/// The number of characters of context on each side of a match.
const CONTEXT_CHARS: usize = 40;

/// Returns the part of `value` around `text`, which is in lower case.
fn excerpt(value: &str, text: &str) -> Option<String> {
    let lower_case = value.to_lowercase();
    // A few letters become two in lower case, which only shifts the excerpt.
    let start = lower_case[..lower_case.find(text)?].chars().count();
    let skipped = start.saturating_sub(CONTEXT_CHARS);
    Some(value.chars().skip(skipped).take(start - skipped + text.chars().count() + CONTEXT_CHARS).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_short_and_ends_on_character_boundaries() {
        let long = "ü".repeat(100);
        let found = excerpt(&format!("{long}needle{long}"), "needle").expect("the text contains the needle");
        assert_eq!(found.chars().count(), 40 + 6 + 40);
        assert_eq!(excerpt("A Needle", "needle").as_deref(), Some("A Needle"));
        assert_eq!(excerpt("a", "needle"), None);
    }
}
