//! The conditions of `quorate find` on names and values. They match what is stored and, except for `--name`, what that
//! decodes to.

use std::convert::Infallible;

use clap::Args;
use quorate_decode::Searched;
use regex_lite::Regex;
use wildmatch::WildMatch;

use super::field::Field;

#[derive(Args, Debug)]
pub struct ContentArguments {
    /// The whole stored name matches this pattern, in which * is any text and ? any character.
    #[arg(long, value_name = "PATTERN", value_parser = |text: &str| Ok::<_, Infallible>(WildMatch::new(text)))]
    name: Option<WildMatch>,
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
    field: Field,
    value: Option<String>,
    is_negated: bool,
}

impl ContentArguments {
    pub fn needs_data(&self) -> bool {
        self.value.is_some()
            || self.value_regex.is_some()
            || self.contains.is_some()
            || !self.conditions.is_empty()
    }

    pub fn fields(&self) -> impl Iterator<Item = &Field> {
        self.conditions.iter().map(|condition| &condition.field)
    }

    pub fn matches(&self, name: &str, value: &Searched<'_>) -> bool {
        let decoded_name = quorate_decode::name(name);
        let in_name = |test: &dyn Fn(&str) -> bool| test(name) || decoded_name != name && test(&decoded_name);
        let in_value = |test: &dyn Fn(&str) -> bool| value.find(|data| test(data).then_some(())).is_some();
        // Scripts delete what `--name` selects, so it must not select more than the stored names.
        self.name.as_ref().is_none_or(|pattern| pattern.matches(name))
            && self.name_regex.as_ref().is_none_or(|regex| in_name(&|name| regex.is_match(name)))
            && self.value.as_ref().is_none_or(|text| in_value(&|data| data.contains(text)))
            && self.value_regex.as_ref().is_none_or(|regex| in_value(&|data| regex.is_match(data)))
            && self.contains.as_ref().is_none_or(|text| {
                let contains = |searched: &str| searched.contains(text);
                in_name(&contains) || in_value(&contains)
            })
            && self.conditions.iter().all(|condition| condition.holds(value))
    }
}

impl Condition {
    fn holds(&self, value: &Searched<'_>) -> bool {
        let Some(field) = self.field.of(value) else {
            return false;
        };
        let Some(wanted) = &self.value else { return true };
        let is_equal = field.equals(wanted) || field.string().as_ref() == Some(wanted);
        is_equal != self.is_negated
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
    Ok(Condition { field: Field::from(field), value, is_negated: negated.is_some() })
}
