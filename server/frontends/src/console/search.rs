//! Looks for words in paths and values below a node, a part of the tree at a time: the page asks for the next part.

use std::time::Duration;

use axum::Json;
use quorate_core::error::{Error, ErrorKind};
use quorate_core::reply::Child;
use quorate_core::request::ReadRequest;
use serde::{Deserialize, Serialize};
use tokio::task::yield_now;
use tokio::time::Instant;

use super::asking::{Answer, Visitor, if_there};
use super::walk::Walk;

/// An answer takes so long, and has so many nodes, at most.
const TIME: Duration = Duration::from_millis(50);
const FOUND_MAX: usize = 100;
/// Nodes looked at before others have their turn.
const AT_ONCE: u64 = 100;
/// Bytes of what is looked for.
const TEXT_BYTES_MAX: usize = 1000;

/// What to look for, and where.
#[derive(Debug, Deserialize)]
pub struct Wanted {
    path: String,
    /// In paths and values, whatever the case of its letters.
    text: String,
    /// Go on behind this node.
    after: Option<String>,
}

/// What a part of the tree has.
#[derive(Debug, Serialize)]
pub struct FoundJson {
    found: Vec<HitJson>,
    /// Nodes looked at.
    seen: u64,
    /// Where to go on; absent at the end.
    after: Option<String>,
}

#[derive(Debug, Serialize)]
struct HitJson {
    path: String,
    /// The words around it, if it is in the value.
    value: Option<String>,
}

/// Looks through the next part.
pub async fn search(visitor: Visitor, wanted: Wanted) -> Answer<FoundJson> {
    let text = wanted.text.to_lowercase();
    if text.is_empty() || text.len() > TEXT_BYTES_MAX {
        let detail = format!("text: {} bytes, must be 1 to {TEXT_BYTES_MAX}", text.len());
        return Err(Error::new(ErrorKind::BadArguments, detail).into());
    }
    // Says why, if the top is not there or not for this visitor.
    visitor.read(&ReadRequest::Exists { path: wanted.path.clone(), watch: None }).await?;
    let began = Instant::now();
    let mut walk = Walk::new(&wanted.path, wanted.after.as_deref());
    let mut answer = FoundJson { found: Vec::new(), seen: 0, after: None };
    while let Some((path, child)) = walk.next(&visitor).await? {
        answer.seen += 1;
        let value = in_value(&visitor, &path, &child, &text).await?;
        if value.is_some() || child.name.to_lowercase().contains(&text) {
            answer.found.push(HitJson { path: path.clone(), value });
        }
        if answer.found.len() == FOUND_MAX || began.elapsed() > TIME {
            answer.after = Some(path);
            break;
        }
        if answer.seen.is_multiple_of(AT_ONCE) {
            yield_now().await;
        }
    }
    Ok(Json(answer))
}

/// The words around the first place in a value that has the text.
async fn in_value(visitor: &Visitor, path: &str, child: &Child, text: &str) -> Result<Option<String>, Error> {
    if child.stat.is_none_or(|stat| stat.data_length == 0) {
        return Ok(None);
    }
    let Some((Some(data), _)) = if_there(visitor.get(path).await)? else { return Ok(None) };
    let Ok(value) = std::str::from_utf8(&data) else { return Ok(None) };
    Ok(excerpt(&value.to_lowercase(), text))
}

/// Letters shown on each side of what was found.
const AROUND: usize = 40;

fn excerpt(value: &str, text: &str) -> Option<String> {
    let start = value.find(text)?;
    let before = value[..start].char_indices().rev().nth(AROUND).map_or(0, |(index, _)| index);
    let end = start + text.len();
    let after = value[end..].char_indices().nth(AROUND).map_or(value.len(), |(index, _)| end + index);
    Some(value[before..after].to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_excerpt_is_short_and_cuts_no_letter() {
        let long = "ü".repeat(100);
        let found = excerpt(&format!("{long}needle{long}"), "needle").expect("it is there");
        assert_eq!(found.chars().count(), 41 + 6 + 40);
        assert_eq!(excerpt("a needle", "needle").as_deref(), Some("a needle"));
        assert_eq!(excerpt("a", "needle"), None);
    }
}
