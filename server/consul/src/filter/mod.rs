//! Consul's filter expressions, as in `?filter=Service.Meta.env == "prod" and "v2" in Service.Tags`.
//!
//! `parser` turns the text into an expression, and checks it against the route's [`schema`]. A filter is evaluated on the
//! JSON of each item that the caller would get without it, so it cannot reveal anything else.

mod budget;
mod parser;
pub mod schema;
mod tokens;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use regex_lite::Regex;
use serde::Serialize;
use serde_json::Value;

use self::budget::{Budget, CONDITION_WORK, ITEM_WORK};
use self::schema::Type;
use crate::failure::Failure;

/// A request's filter. The default selects everything. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Filter {
    text: Arc<str>,
    expression: Option<Arc<Expression>>,
    bytes: usize,
    budget: Arc<Budget>,
}

impl Filter {
    /// Parses a filter for items of type `item`.
    ///
    /// # Errors
    /// Names the selector, word or limit that is the problem.
    pub fn parse(text: &str, item: &'static Type) -> Result<Filter, String> {
        let (expression, bytes) = parser::parse(text, item)?;
        Ok(Filter {
            text: text.into(),
            expression: Some(Arc::new(expression)),
            bytes,
            budget: Arc::new(Budget::full()),
        })
    }

    /// Returns whether there is no expression.
    pub fn is_empty(&self) -> bool {
        self.expression.is_none()
    }

    /// Returns an estimate of the filter's memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Builds a response with `evaluate`, which may be called twice.
    ///
    /// # Errors
    /// Fails if its calls of [`Filter::selects`] take too much work.
    pub(crate) async fn run<T>(&self, evaluate: impl FnMut() -> T) -> Result<T, Failure> {
        self.budget.run(evaluate).await
    }

    /// Returns whether the results of [`Filter::selects`] have become meaningless, and must not be cached.
    pub(crate) fn has_given_up(&self) -> bool {
        self.budget.is_exhausted()
    }

    /// Returns whether the response includes `item`.
    pub fn selects(&self, item: &impl Serialize) -> bool {
        let Some(expression) = &self.expression else { return true };
        self.budget.spend(ITEM_WORK)
            && expression
                .holds(&serde_json::to_value(item).expect("an item has only string keys"), &self.budget)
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
    fn holds(&self, item: &Value, budget: &Budget) -> bool {
        match self {
            Expression::Any(parts) => parts.iter().any(|part| part.holds(item, budget)),
            Expression::All(parts) => parts.iter().all(|part| part.holds(item, budget)),
            Expression::Not(inner) => !inner.holds(item, budget),
            Expression::Match(condition) => {
                budget.spend(CONDITION_WORK) && condition.holds(item, &condition.path, budget)
            }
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
    /// A pattern, and a bound on its compiled size.
    Pattern(Regex, usize),
}

impl Match {
    fn holds(&self, value: &Value, path: &[Step], budget: &Budget) -> bool {
        match path {
            [] => budget.spend(self.test.work(value)) && self.test.passes(value) != self.is_negated,
            [Step::Field(name), rest @ ..] => self.holds(&value[name], rest, budget),
            // As in Consul, one element suffices for a negated operator too.
            [Step::AnyElement, rest @ ..] => {
                value.as_array().into_iter().flatten().any(|element| self.holds(element, rest, budget))
            }
            [Step::Key(key), rest @ ..] => match value.get(key) {
                Some(value) => self.holds(value, rest, budget),
                // As in Consul, a missing key passes both `matches` and `not matches`.
                None if matches!(self.test, Test::Pattern(..)) => true,
                // A missing key is empty, but does not even equal "".
                None => matches!(self.test, Test::Empty) != self.is_negated,
            },
        }
    }
}

impl Test {
    fn work(&self, value: &Value) -> usize {
        let length = value.as_str().map_or(0, str::len);
        match (self, value) {
            (Test::Pattern(_, size), _) => size * (length + 1),
            (_, Value::Array(elements)) => CONDITION_WORK * elements.len(),
            _ => CONDITION_WORK + length,
        }
    }

    fn passes(&self, value: &Value) -> bool {
        let text = value.as_str().unwrap_or_default();
        match (self, value) {
            (Test::Text(expected), _) => text == expected,
            (Test::Integer(expected), _) => value.as_i64().unwrap_or_default() == *expected,
            (Test::Flag(expected), _) => value.as_bool().unwrap_or_default() == *expected,
            (Test::Substring(part), _) => text.contains(part),
            (Test::Pattern(pattern, _), _) => pattern.is_match(text),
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
