//! Parses durations in Go's syntax, such as `1m30s`, `1.5s` and `120000ms`.

use std::time::Duration;

use crate::failure::{Failure, quoted};

/// Parses the value of `field`. Negative durations are rejected.
pub fn parse(field: &str, text: &str) -> Result<Duration, Failure> {
    sum_of_terms(text.strip_prefix('+').unwrap_or(text)).ok_or_else(|| {
        Failure::invalid(format!("{field}: {} is not a duration, such as 10s or 1m30s", quoted(text)))
    })
}

fn sum_of_terms(mut text: &str) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let is_numeric = |character: char| character.is_ascii_digit() || character == '.';
    let mut sum = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(|character| !is_numeric(character))?);
        let (unit, rest) = rest.split_at(rest.find(is_numeric).unwrap_or(rest.len()));
        let seconds = match unit {
            "ns" => 1e-9,
            "us" | "\u{b5}s" | "\u{3bc}s" => 1e-6,
            "ms" => 1e-3,
            "s" => 1.0,
            "m" => 60.0,
            "h" => 3600.0,
            _ => return None,
        };
        sum = sum.checked_add(Duration::try_from_secs_f64(number.parse::<f64>().ok()? * seconds).ok()?)?;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}
