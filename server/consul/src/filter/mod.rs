//! Consul's filter expressions, as in `?filter=Service.Meta.env == "prod" and "v2" in Service.Tags`.
//!
//! `parser` turns the text into an expression, and checks it against the route's [`schema`]. A filter is evaluated on the
//! JSON of each item that the caller would get without it, so it cannot reveal anything else.

mod parser;
pub mod schema;
mod tokens;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use regex_lite::Regex;
use serde::Serialize;
use serde_json::Value;

use self::schema::Type;

/// A request's filter. The default selects everything. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    text: Arc<str>,
    expression: Option<Arc<Expression>>,
    bytes: usize,
}

impl Filter {
    /// Parses a filter for items of type `item`.
    ///
    /// # Errors
    /// Names the selector, word or limit that is the problem.
    pub fn parse(text: &str, item: &'static Type) -> Result<Filter, String> {
        let (expression, bytes) = parser::parse(text, item)?;
        Ok(Filter { text: text.into(), expression: Some(Arc::new(expression)), bytes })
    }

    /// Returns whether there is no expression.
    pub fn is_empty(&self) -> bool {
        self.expression.is_none()
    }

    /// Returns an estimate of the filter's memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns whether the response includes `item`.
    pub fn selects(&self, item: &impl Serialize) -> bool {
        let Some(expression) = &self.expression else { return true };
        expression.holds(&serde_json::to_value(item).expect("an item has only string keys"))
    }
}

impl PartialEq for Filter {
    fn eq(&self, other: &Filter) -> bool {
        self.text == other.text
    }
}

impl Eq for Filter {}

impl Hash for Filter {
    fn hash<H: Hasher>(&self, hasher: &mut H) {
        self.text.hash(hasher);
    }
}

#[derive(Debug)]
enum Expression {
    Any(Vec<Expression>),
    All(Vec<Expression>),
    Not(Box<Expression>),
    Match(Match),
}

impl Expression {
    fn holds(&self, item: &Value) -> bool {
        match self {
            Expression::Any(parts) => parts.iter().any(|part| part.holds(item)),
            Expression::All(parts) => parts.iter().all(|part| part.holds(item)),
            Expression::Not(inner) => !inner.holds(item),
            Expression::Match(condition) => condition.holds(item, &condition.path),
        }
    }
}

/// A condition on one selector.
#[derive(Debug)]
struct Match {
    path: Vec<Step>,
    test: Test,
    is_negated: bool,
}

#[derive(Debug)]
enum Step {
    /// A field that the item omits has its type's zero value.
    Field(&'static str),
    Key(String),
    AnyElement,
}

#[derive(Debug)]
enum Test {
    Text(String),
    Integer(i64),
    Flag(bool),
    Substring(String),
    /// An element of a list, or a key of a map.
    Member(String),
    Empty,
    Pattern(Regex),
}

impl Match {
    fn holds(&self, value: &Value, path: &[Step]) -> bool {
        match path {
            [] => self.test.passes(value) != self.is_negated,
            [Step::Field(name), rest @ ..] => self.holds(&value[name], rest),
            // As in Consul, one element suffices for a negated operator too.
            [Step::AnyElement, rest @ ..] => {
                value.as_array().into_iter().flatten().any(|element| self.holds(element, rest))
            }
            [Step::Key(key), rest @ ..] => match value.get(key) {
                Some(value) => self.holds(value, rest),
                // As in Consul, a missing key passes both `matches` and `not matches`.
                None if matches!(self.test, Test::Pattern(_)) => true,
                // A missing key is empty, but does not even equal "".
                None => matches!(self.test, Test::Empty) != self.is_negated,
            },
        }
    }
}

impl Test {
    fn passes(&self, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (self, value) {
            (Test::Text(expected), _) => text == expected,
            (Test::Integer(expected), _) => value.as_i64().unwrap_or_default() == *expected,
            (Test::Flag(expected), _) => value.as_bool().unwrap_or_default() == *expected,
            (Test::Substring(part), _) => text.contains(part),
            (Test::Pattern(pattern), _) => pattern.is_match(text),
            (Test::Member(member), Value::Array(elements)) => {
                elements.iter().any(|element| element == member)
            }
            (Test::Member(key), _) => value.get(key).is_some(),
            (Test::Empty, Value::Array(elements)) => elements.is_empty(),
            (Test::Empty, Value::Object(entries)) => entries.is_empty(),
            (Test::Empty, _) => text.is_empty(),
        }
    }
}
