//! Parses Java's properties format (`java.util.Properties.load`), which ZooKeeper's configuration files use.
//!
//! The existing crates for this format would add a regex engine and all web encodings to every build.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Parses text with `\n` line endings into keys and values. If a key occurs twice, the last value wins.
pub fn parse(text: &str) -> BTreeMap<String, String> {
    entries(text).into_iter().collect()
}

/// Returns a warning for each key whose value a later line replaces.
pub fn repeated(text: &str) -> Vec<String> {
    let last = parse(text);
    let replaced = entries(text).into_iter().filter(|(key, value)| last[key] != *value);
    replaced
        .map(|(key, _)| format!("{key} is repeated; as in ZooKeeper, only its last line counts"))
        .collect()
}

fn entries(text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut lines = text.split('\n').map(trim_blanks);
    while let Some(line) = lines.next() {
        if line.is_empty() || line.starts_with(['#', '!']) {
            continue;
        }
        let mut whole = line.to_owned();
        while is_continued(&whole) {
            whole.pop();
            whole.push_str(lines.next().unwrap_or_default());
        }
        found.push(split(&whole));
    }
    found
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

fn trim_blanks(line: &str) -> &str {
    line.trim_start_matches(is_blank)
}

/// Returns whether the line continues on the next one, which is the case if it ends with an unescaped
/// backslash.
fn is_continued(line: &str) -> bool {
    line.bytes().rev().take_while(|byte| *byte == b'\\').count() % 2 == 1
}

/// Splits a line at the first unescaped `=`, `:` or whitespace. The value is trimmed, as ZooKeeper does.
fn split(line: &str) -> (String, String) {
    let mut rest = line.chars().peekable();
    let mut key = String::new();
    while let Some(c) = rest.next_if(|c| !is_blank(*c) && !matches!(c, '=' | ':')) {
        key.extend(unescaped(c, &mut rest));
    }
    while rest.next_if(|c| is_blank(*c)).is_some() {}
    rest.next_if(|c| matches!(c, '=' | ':'));
    let mut value = String::new();
    while let Some(c) = rest.next() {
        value.extend(unescaped(c, &mut rest));
    }
    (key, value.trim().to_owned())
}

/// Returns `c`, or, if `c` is a backslash, decodes the escape sequence that follows in `rest`.
fn unescaped(c: char, rest: &mut Peekable<Chars<'_>>) -> Option<char> {
    if c != '\\' {
        return Some(c);
    }
    Some(match rest.next()? {
        't' => '\t',
        'n' => '\n',
        'r' => '\r',
        'f' => '\x0c',
        'u' => {
            let digits: String =
                std::iter::from_fn(|| rest.next_if(char::is_ascii_hexdigit)).take(4).collect();
            u32::from_str_radix(&digits, 16).ok().and_then(char::from_u32)?
        }
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_as_java_reads_them() {
        for (text, key, value) in [
            ("a=b", "a", "b"),
            ("  a = b  ", "a", "b"),
            ("a:b", "a", "b"),
            ("a b", "a", "b"),
            ("a\t:\tb=c", "a", "b=c"),
            ("a", "a", ""),
            ("a==b", "a", "=b"),
            ("a\\=b=c", "a=b", "c"),
            ("a=C:\\\\data\\\\zk", "a", "C:\\data\\zk"),
            ("a=C:\\data", "a", "C:data"),
            ("a=b\\\n   c", "a", "bc"),
            ("a=b\\\\\nx=y", "a", "b\\"),
            ("a=\\u00e4\\u0041b", "a", "äAb"),
            ("a=1\na=2", "a", "2"),
            ("# a=1 \\\na=2", "a", "2"),
            ("! a=1\n\n\x0ca=2", "a", "2"),
            ("a=b # no comment", "a", "b # no comment"),
        ] {
            assert_eq!(parse(text).get(key).map(String::as_str), Some(value), "{text:?}");
        }
        assert!(parse("\n  \n#x\n!y\n").is_empty());
    }
}
