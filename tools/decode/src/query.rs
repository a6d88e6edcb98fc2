//! The conditions of `quorate find` and of the console's search. Those on names and values match what is stored and,
//! except for `name`, what that decodes to.

use std::str::FromStr;
use std::time::Duration;

use quorate_core::id::SessionId;
use quorate_core::operations::bulk::NodeKind;
use quorate_core::tree::znode::Stat;
use regex_lite::Regex;
use wildmatch::WildMatch;

use crate::{Field, Searched};

/// Conditions that must all hold. Each is named after its option of `quorate find`.
#[derive(Clone, Debug, Default)]
pub struct Query {
    pub name: Option<String>,
    pub name_regex: Option<Regex>,
    pub value: Option<String>,
    pub value_regex: Option<Regex>,
    pub contains: Option<String>,
    pub conditions: Vec<Condition>,
    pub older: Option<Duration>,
    pub newer: Option<Duration>,
    /// `persistent`, `ephemeral`, `container` or `ttl`.
    pub kind: Option<&'static str>,
    pub owner: Option<SessionId>,
    pub larger: Option<u64>,
    pub smaller: Option<u64>,
}

/// `FIELD`, `FIELD=VALUE` or `FIELD!=VALUE`.
#[derive(Clone, Debug)]
pub struct Condition {
    field: Field,
    value: Option<String>,
    is_negated: bool,
}

impl Query {
    pub fn matches_metadata(&self, stat: &Stat, kind: NodeKind, now_ms: i64) -> bool {
        let age = Duration::from_millis(now_ms.saturating_sub(stat.mtime.0).max(0).unsigned_abs());
        let data_length = u64::from(stat.data_length.unsigned_abs());
        let kind_name = match kind {
            NodeKind::Persistent => "persistent",
            NodeKind::Ephemeral(_) => "ephemeral",
            NodeKind::Container => "container",
            NodeKind::Ttl(_) => "ttl",
        };
        self.older.is_none_or(|limit| age > limit)
            && self.newer.is_none_or(|limit| age <= limit)
            && self.kind.is_none_or(|wanted| wanted == kind_name)
            && self.owner.is_none_or(|owner| kind == NodeKind::Ephemeral(owner))
            && self.larger.is_none_or(|limit| data_length > limit)
            && self.smaller.is_none_or(|limit| data_length < limit)
    }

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
        let decoded_name = crate::name(name);
        let in_name = |test: &dyn Fn(&str) -> bool| test(name) || decoded_name != name && test(&decoded_name);
        let in_value = |test: &dyn Fn(&str) -> bool| value.find(|data| test(data).then_some(())).is_some();
        // Scripts delete what `--name` selects, so it must not select more than the stored names.
        self.name.as_ref().is_none_or(|pattern| WildMatch::new(pattern).matches(name))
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
    pub fn holds(&self, value: &Searched<'_>) -> bool {
        let Some(field) = self.field.of(value) else {
            return false;
        };
        let Some(wanted) = &self.value else { return true };
        let is_equal = field.equals(wanted) || field.string().as_ref() == Some(wanted);
        is_equal != self.is_negated
    }
}

impl FromStr for Condition {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Condition, &'static str> {
        let (left, value) =
            text.split_once('=').map_or((text, None), |(left, value)| (left, Some(value.into())));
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
}
