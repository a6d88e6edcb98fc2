//! The path of a field in `--where` and `--field`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::{Json, Searched};

/// A path, and whether any value has had that field.
#[derive(Clone, Debug)]
pub struct Field {
    path: String,
    is_found: Arc<AtomicBool>,
    /// Whether some value lacks the field. Other conditions can keep it from being looked up at all.
    is_missed: Arc<AtomicBool>,
}

impl From<&str> for Field {
    fn from(path: &str) -> Field {
        Field { path: path.into(), is_found: Arc::default(), is_missed: Arc::default() }
    }
}

impl Field {
    /// The remedy for an error of [`Field::check_understood`].
    pub const HINT: &str =
        "write keys and indexes without wildcards or quotes, such as hosts.0.port or hosts[0].port";

    pub fn of(&self, value: &Searched<'_>) -> Option<Json> {
        let field = value.field(&self.path);
        let outcome = if field.is_some() { &self.is_found } else { &self.is_missed };
        outcome.store(true, Ordering::Relaxed);
        field
    }

    /// Rejects a path in the syntax of jq, JSONPath or a JSON pointer, which would silently select nothing. This comes
    /// after the search, because a key may have any of those characters.
    pub fn check_understood(&self) -> Result<(), String> {
        let is_always_missing =
            self.is_missed.load(Ordering::Relaxed) && !self.is_found.load(Ordering::Relaxed);
        if !is_always_missing || is_plain(&self.path) {
            return Ok(());
        }
        Err(format!("no value has a key like {}, and that is not a supported path", self.path))
    }
}

fn is_plain(path: &str) -> bool {
    let is_index = |after_bracket: &str| {
        after_bracket.split_once(']').is_some_and(|(index, _)| index.parse::<usize>().is_ok())
    };
    let has_other_root = path.starts_with('/') || path.starts_with("$.") || path.starts_with("$[");
    let has_empty_key = path.contains("..") || path.len() > 1 && path.ends_with('.');
    let has_operator = path.contains(['*', '?', '|', '"', '\'', '\\', '(']) || path.contains(".-");
    !has_other_root && !has_empty_key && !has_operator && path.split('[').skip(1).all(is_index)
}
