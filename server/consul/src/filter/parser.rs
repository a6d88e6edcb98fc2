//! Parses a filter by recursive descent.
//!
//! ```text
//!   any     = all {"or" all}
//!   all     = unary {"and" unary}
//!   unary   = "not" unary | "(" any ")" | match
//!   match   = SELECTOR ("==" | "!=" | ["not"] "contains" | ["not"] "matches") VALUE
//!           | SELECTOR "is" ["not"] "empty" | VALUE ["not"] "in" SELECTOR
//! ```

use std::iter::Peekable;

use regex_lite::RegexBuilder;

use super::schema::Type;
use super::tokens::{self, Token};
use super::{Expression, Match, Test};
use crate::failure::quoted;
use crate::request::parse_flag;

/// Dapr names every service that it calls in one filter.
const BYTES_MAX: usize = 16 << 10;
/// How deeply parentheses and `not` may nest. Each level takes stack space.
const DEPTH_MAX: usize = 32;
/// Matching takes time in proportion to the text and to the compiled patterns, which these two limit.
const PATTERNS_MAX: usize = 16;
const PATTERN_BYTES_MAX: usize = 64 << 10;

/// Returns the expression, and an estimate of its memory.
pub(super) fn parse(text: &str, item: &'static Type) -> Result<(Expression, usize), String> {
    if text.len() > BYTES_MAX {
        return Err(format!("it has {} bytes, but at most {BYTES_MAX} are allowed", text.len()));
    }
    let tokens = tokens::split(text)?;
    let bytes = 2 * text.len() + tokens.len() * size_of::<Expression>();
    let mut parser = Parser { tokens: tokens.into_iter().peekable(), item, patterns: 0 };
    let expression = parser.any(0)?;
    if parser.tokens.peek().is_some() {
        return Err(parser.expected("and, or, or the end"));
    }
    Ok((expression, bytes + parser.patterns * PATTERN_BYTES_MAX))
}

struct Parser<'a> {
    tokens: Peekable<std::vec::IntoIter<Token<'a>>>,
    item: &'static Type,
    patterns: usize,
}

#[derive(Clone, Copy)]
enum Operator {
    Equals,
    Contains,
    Matches,
    IsEmpty,
}

impl Parser<'_> {
    fn any(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.all(depth)?];
        while self.accept("or") {
            parts.push(self.all(depth)?);
        }
        Ok(Expression::Any(parts))
    }

    fn all(&mut self, depth: usize) -> Result<Expression, String> {
        let mut parts = vec![self.unary(depth)?];
        while self.accept("and") {
            parts.push(self.unary(depth)?);
        }
        Ok(Expression::All(parts))
    }

    fn unary(&mut self, depth: usize) -> Result<Expression, String> {
        if depth > DEPTH_MAX {
            return Err(format!("it is nested more than {DEPTH_MAX} levels deep"));
        }
        if self.accept("not") {
            return Ok(Expression::Not(Box::new(self.unary(depth + 1)?)));
        }
        if self.accept("(") {
            let inner = self.any(depth + 1)?;
            self.require(")")?;
            return Ok(inner);
        }
        self.condition().map(Expression::Match)
    }

    fn condition(&mut self) -> Result<Match, String> {
        let left = self.operand()?;
        if self.accept("is") {
            let is_negated = self.accept("not");
            self.require("empty")?;
            return self.check(&left, Operator::IsEmpty, &[], is_negated);
        }
        for (symbol, is_negated) in [("==", false), ("!=", true)] {
            if self.accept(symbol) {
                let value = self.operand()?;
                return self.check(&left, Operator::Equals, &value, is_negated);
            }
        }
        let is_negated = self.accept("not");
        if self.accept("in") {
            let selector = self.operand()?;
            return self.check(&selector, Operator::Contains, &left, is_negated);
        }
        for (keyword, operator) in [("contains", Operator::Contains), ("matches", Operator::Matches)] {
            if self.accept(keyword) {
                let value = self.operand()?;
                return self.check(&left, operator, &value, is_negated);
            }
        }
        Err(self.expected("==, !=, in, contains, matches or is"))
    }

    /// Returns the parts of a selector or a value. Only the operator shows which of them it is.
    fn operand(&mut self) -> Result<Vec<String>, String> {
        let mut parts = vec![self.part()?];
        loop {
            if self.accept(".") {
                parts.push(self.part()?);
            } else if self.accept("[") {
                parts.push(self.part()?);
                self.require("]")?;
            } else {
                return Ok(parts);
            }
        }
    }

    fn part(&mut self) -> Result<String, String> {
        match self.tokens.next_if(|token| !matches!(token, Token::Symbol(_))) {
            Some(token) => Ok(token.text().into()),
            None => Err(self.expected("a selector or a value")),
        }
    }

    /// Resolves the selector, and gives the value the selector's type.
    fn check(
        &mut self,
        selector: &[String],
        operator: Operator,
        value: &[String],
        is_negated: bool,
    ) -> Result<Match, String> {
        let name = || quoted(&selector.join("."));
        let (path, selected) =
            self.item.resolve(selector).map_err(|reason| format!("the selector {} {reason}", name()))?;
        let value = value.join(".");
        let mismatch =
            |expected: &str| format!("the selector {} is {expected}, but {} is not", name(), quoted(&value));
        let test = match (operator, selected) {
            (Operator::Equals, Type::Text) => Test::Text(value),
            (Operator::Equals, Type::Integer) => {
                Test::Integer(value.parse().map_err(|_| mismatch("an integer"))?)
            }
            (Operator::Equals, Type::Flag) => {
                Test::Flag(parse_flag(&value).ok_or_else(|| mismatch("true or false"))?)
            }
            (Operator::Contains, Type::Text) => Test::Substring(value),
            (Operator::Contains, Type::List(Type::Text) | Type::Map(_)) => Test::Member(value),
            (Operator::IsEmpty, Type::Text | Type::List(_) | Type::Map(_)) => Test::Empty,
            (Operator::Matches, Type::Text) => self.pattern(&value)?,
            _ => return Err(format!("the selector {} does not support this operator", name())),
        };
        Ok(Match { path, test, is_negated })
    }

    fn pattern(&mut self, text: &str) -> Result<Test, String> {
        self.patterns += 1;
        if self.patterns > PATTERNS_MAX {
            return Err(format!("it has more than {PATTERNS_MAX} regular expressions"));
        }
        // The library reveals the compiled size only by exceeding a limit.
        let mut size = PATTERN_BYTES_MAX >> 7;
        loop {
            match RegexBuilder::new(text).size_limit(size).build() {
                Ok(pattern) => return Ok(Test::Pattern(pattern, size)),
                Err(_) if size < PATTERN_BYTES_MAX => size *= 2,
                Err(error) => {
                    return Err(format!("the regular expression {} is invalid: {error}", quoted(text)));
                }
            }
        }
    }

    /// Consumes this keyword or symbol, if it is next.
    fn accept(&mut self, text: &str) -> bool {
        self.tokens.next_if(|token| !matches!(token, Token::Literal(_)) && token.text() == text).is_some()
    }

    fn require(&mut self, text: &str) -> Result<(), String> {
        if self.accept(text) { Ok(()) } else { Err(self.expected(text)) }
    }

    fn expected(&mut self, what: &str) -> String {
        let found = self.tokens.peek().map_or("the end".into(), |token| quoted(token.text()));
        format!("expected {what}, but found {found}")
    }
}
