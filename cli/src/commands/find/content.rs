//! The conditions of `quorate find` on names and values. They match what is stored and, except for `--name`, what that
//! decodes to.

use std::cell::{Cell, OnceCell};

use clap::Args;
use quorate_decode::{BYTES_MAX, Content, Decoded, Error, Json};
use regex_lite::Regex;

#[derive(Args, Debug)]
pub struct ContentArguments {
    /// The whole stored name matches this pattern, in which * is any text and ? any character.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,
    /// A part of the stored or the decoded name matches this regular expression.
    #[arg(long, value_name = "REGEX")]
    name_regex: Option<Regex>,
    /// The data contains this text.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// A part of the data matches this regular expression. Start it with (?i) to ignore case.
    #[arg(long, value_name = "REGEX")]
    value_regex: Option<Regex>,
    /// The name or the data contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// A field of JSON or protobuf exists (FIELD), has a value (FIELD=VALUE), or has another (FIELD!=VALUE). May be
    /// repeated.
    #[arg(long = "where", value_name = "CONDITION", value_parser = parse_condition)]
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug)]
struct Condition {
    field: String,
    value: Option<String>,
    is_negated: bool,
}

/// A node's data, which is decoded only if the stored bytes do not decide.
pub struct Value<'a> {
    /// `None` if the node has no data, which contains not even the empty text.
    stored: Option<&'a [u8]>,
    decoded: OnceCell<Result<Decoded<'a>, Error>>,
    is_field_requested: Cell<bool>,
}

/// Why a value that does not match may still have what the user looks for.
pub enum Gap {
    Undecoded(Error),
    Binary,
}

impl ContentArguments {
    pub fn needs_data(&self) -> bool {
        self.value.is_some()
            || self.value_regex.is_some()
            || self.contains.is_some()
            || !self.conditions.is_empty()
    }

    pub fn matches(&self, name: &str, value: &Value<'_>) -> bool {
        let decoded_name = quorate_decode::name(name);
        let in_name = |test: &dyn Fn(&str) -> bool| test(name) || decoded_name != name && test(&decoded_name);
        // Scripts delete what `--name` selects, so it must not select more than the stored names.
        self.name.as_ref().is_none_or(|pattern| is_match(pattern, name))
            && self.name_regex.as_ref().is_none_or(|regex| in_name(&|name| regex.is_match(name)))
            && self.value.as_ref().is_none_or(|text| value.has(&|data| data.contains(text)))
            && self.value_regex.as_ref().is_none_or(|regex| value.has(&|data| regex.is_match(data)))
            && self.contains.as_ref().is_none_or(|text| {
                let contains = |searched: &str| searched.contains(text);
                in_name(&contains) || value.has(&contains)
            })
            && self.conditions.iter().all(|condition| condition.holds(value))
    }
}

impl Condition {
    fn holds(&self, value: &Value<'_>) -> bool {
        let Some(field) = value.field(&self.field) else {
            return false;
        };
        let Some(wanted) = &self.value else { return true };
        let is_equal = field.compact() == wanted || field.string().as_ref() == Some(wanted);
        is_equal != self.is_negated
    }
}

impl<'a> Value<'a> {
    pub fn new(stored: Option<&'a [u8]>) -> Value<'a> {
        Value { stored, decoded: OnceCell::new(), is_field_requested: Cell::new(false) }
    }

    pub fn field(&self, path: &str) -> Option<Json> {
        self.is_field_requested.set(true);
        self.decoded()?.field(path)
    }

    fn decoded(&self) -> Option<&Decoded<'a>> {
        self.decoded
            .get_or_init(|| quorate_decode::value(self.stored.unwrap_or_default(), BYTES_MAX))
            .as_ref()
            .ok()
    }

    /// Returns what the conditions could not search, if they needed the value decoded.
    pub fn gap(&self) -> Option<Gap> {
        match self.decoded.get()? {
            Err(error) => Some(Gap::Undecoded(error.clone())),
            Ok(Decoded { content: Content::Binary, .. }) => Some(Gap::Binary),
            // A search for text has covered all of invalid JSON.
            Ok(decoded) if self.is_field_requested.get() => decoded.json_error().map(Gap::Undecoded),
            Ok(_) => None,
        }
    }

    /// Tests the stored bytes, the decompressed ones, Latin-1 text, and JSON in both forms in which commands print it.
    fn has(&self, test: &dyn Fn(&str) -> bool) -> bool {
        let Some(stored) = self.stored else { return false };
        if test(&String::from_utf8_lossy(stored)) {
            return true;
        }
        let Some(decoded @ Decoded { payload, content, .. }) = self.decoded() else { return false };
        if decoded.latin1().is_some_and(|text| test(&text)) {
            return true;
        }
        if **payload != *stored && test(&String::from_utf8_lossy(payload)) {
            return true;
        }
        let Content::Json(json) = content else { return false };
        json.compact().as_bytes() != &**payload && test(json.compact()) || test(&json.indented())
    }
}

fn parse_condition(text: &str) -> Result<Condition, &'static str> {
    let (left, value) = text.split_once('=').map_or((text, None), |(left, value)| (left, Some(value.into())));
    let negated = left.strip_suffix('!').filter(|_| value.is_some());
    let field = negated.unwrap_or(left);
    // Other operators would silently match nothing.
    let is_other_operator = field.contains(['<', '>', '~'])
        || field.trim() != field
        || value.as_ref().is_some_and(|value: &String| value.starts_with(['=', '~']));
    if field.is_empty() || is_other_operator {
        return Err(
            "expected FIELD, FIELD=VALUE or FIELD!=VALUE, such as port=8080; VALUE may be a JSON string",
        );
    }
    Ok(Condition { field: field.into(), value, is_negated: negated.is_some() })
}

/// Returns whether `name` matches a pattern with `*` and `?`.
fn is_match(pattern: &str, name: &str) -> bool {
    let (mut pattern, mut name, mut retry) = (pattern.chars(), name.chars(), None);
    loop {
        let unmatched = name.clone();
        match (pattern.next(), name.next()) {
            (None, None) => return true,
            (Some('*'), _) => (retry, name) = (Some((pattern.clone(), unmatched.clone())), unmatched),
            (Some(wanted), Some(found)) if wanted == '?' || wanted == found => {}
            // Let the last star take one more character.
            _ => match &mut retry {
                Some((rest, from)) if !from.as_str().is_empty() => {
                    from.next();
                    (pattern, name) = (rest.clone(), from.clone());
                }
                _ => return false,
            },
        }
    }
}
