//! Reads the fields of a JSON object as Consul does: keys ignore case, may be in snake case, and `null` means absent.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::duration;
use crate::failure::{Failure, quoted};

/// A JSON object that is being parsed. Reading a field removes it, so that unknown fields are left at the
/// end.
#[derive(Clone, Default)]
pub struct Fields {
    /// The object's path with a trailing dot, for error messages. Empty for the request body.
    prefix: String,
    /// The fields not yet read. Maps each key, in lowercase and without underscores, to its original spelling
    /// and its value.
    remaining: BTreeMap<String, (String, Value)>,
}

impl Fields {
    /// Parses a request body.
    pub fn parse(body: &[u8]) -> Result<Fields, Failure> {
        let invalid = |reason: String| Failure::invalid(format!("Request decode failed: {reason}"));
        match serde_json::from_slice(body) {
            Ok(object @ Value::Object(_)) => Fields::nested("", object),
            Ok(_) => Err(invalid("the body must be a JSON object".into())),
            Err(error) => Err(invalid(format!("the body is not valid JSON: {error}"))),
        }
    }

    /// Returns the fields of the object at `path`.
    pub fn nested(path: &str, value: Value) -> Result<Fields, Failure> {
        let Value::Object(object) = value else {
            return Err(Failure::invalid(format!("{path} must be an object")));
        };
        let remaining = object.into_iter().map(|(key, value)| (normalized(&key), (key, value))).collect();
        Ok(Fields { prefix: if path.is_empty() { String::new() } else { format!("{path}.") }, remaining })
    }

    /// Returns an error about the field `name`.
    pub fn invalid(&self, name: &str, reason: &str) -> Failure {
        Failure::invalid(format!("{}{name} {reason}", self.prefix))
    }

    /// Removes the field `name` and returns its JSON value, or `None` if it is absent or `null`.
    pub fn value(&mut self, name: &str) -> Option<Value> {
        self.remaining.remove(&normalized(name)).map(|(_, value)| value).filter(|value| !value.is_null())
    }

    /// Removes the field `name` and deserializes it, or returns `T::default()` if it is absent. `expected`
    /// describes the type in the error message.
    pub fn take<T: DeserializeOwned + Default>(&mut self, name: &str, expected: &str) -> Result<T, Failure> {
        let Some(value) = self.value(name) else { return Ok(T::default()) };
        serde_json::from_value(value).map_err(|_| self.invalid(name, &format!("must be {expected}")))
    }

    /// Removes the field `name`, which must be an object, and returns its fields.
    pub fn object(&mut self, name: &str) -> Result<Fields, Failure> {
        let object = self.value(name).unwrap_or_else(|| Value::Object(Default::default()));
        Fields::nested(&format!("{}{name}", self.prefix), object)
    }

    pub fn set(&mut self, name: &str, value: Value) {
        self.remaining.insert(normalized(name), (name.into(), value));
    }

    /// Removes the fields that Go's clients send although they are not set.
    pub fn remove_empty(&mut self) {
        // An entry of metadata may be empty on purpose.
        self.remaining.retain(|key, (_, value)| !is_empty(value) || key == "meta");
    }

    /// Like [`Fields::finish`], but accepts any field that is not set.
    pub fn finish_unless_empty(mut self) -> Result<(), Failure> {
        self.remove_empty();
        self.finish()
    }

    pub fn text(&mut self, name: &str) -> Result<String, Failure> {
        self.take(name, "a string")
    }

    pub fn flag(&mut self, name: &str) -> Result<bool, Failure> {
        self.take(name, "true or false")
    }

    pub fn number(&mut self, name: &str) -> Result<u16, Failure> {
        self.take(name, "an integer from 0 to 65535")
    }

    /// Removes the field `name` and parses it as a duration, given as text or as a number of nanoseconds.
    /// Returns whole milliseconds, rounded up, or 0 if the field is absent.
    pub fn milliseconds(&mut self, name: &str) -> Result<u32, Failure> {
        let duration = match self.value(name) {
            None => Duration::ZERO,
            Some(Value::String(text)) if text.is_empty() => Duration::ZERO,
            Some(Value::String(text)) => duration::parse(&format!("{}{name}", self.prefix), &text)?,
            Some(other) => match other.as_f64().filter(|nanoseconds| *nanoseconds >= 0.0) {
                Some(nanoseconds) => Duration::from_nanos(nanoseconds as u64),
                None => return Err(self.invalid(name, "must be a duration, such as \"10s\"")),
            },
        };
        let milliseconds = duration.as_nanos().div_ceil(1_000_000);
        u32::try_from(milliseconds).map_err(|_| self.invalid(name, "must be at most 49 days"))
    }

    /// Fails if any of the fields in `names` is set, because they need the unsupported `feature`. Empty
    /// values are accepted, because clients often send them.
    pub fn reject(&mut self, names: &[&str], feature: &str) -> Result<(), Failure> {
        for name in names {
            if self.value(name).is_some_and(|value| !is_empty(&value)) {
                return Err(self.invalid(name, &format!("is not supported: Quorate has no {feature}")));
            }
        }
        Ok(())
    }

    /// Ends parsing. Fails with an "unknown field" error if any field has not been read.
    pub fn finish(self) -> Result<(), Failure> {
        let Some((key, _)) = self.remaining.values().next() else { return Ok(()) };
        let field = quoted(&format!("{}{key}", self.prefix));
        Err(Failure::invalid(format!("Request decode failed: unknown field {field}")))
    }
}

/// Returns whether `value` is what Go encodes for a field that was never set.
pub fn is_empty(value: &Value) -> bool {
    match value {
        Value::Null => true,
        Value::Bool(flag) => !flag,
        Value::Number(number) => number.as_u64() == Some(0),
        Value::String(text) => text.is_empty(),
        Value::Array(items) => items.is_empty(),
        Value::Object(fields) => fields.values().all(is_empty),
    }
}

fn normalized(key: &str) -> String {
    key.to_ascii_lowercase().replace('_', "")
}
