//! Splits a shell or transaction line into words, handling quotes, escapes and comments.

use std::str::Chars;

use serde::de::IgnoredAny;

/// Splits a line into words at whitespace.
///
/// Single quotes preserve all characters, and double quotes all except the escapes `\"` and `\\`. Outside
/// quotes, `\` escapes the next character, and `#` at the start of a word begins a comment.
///
/// Some rules differ from those of a Unix shell, so that node values are not silently altered:
/// - A JSON object or array is one word, and keeps its quotes.
/// - A `\` before a letter or digit is kept.
/// - An unquoted word such as `#ff0000` is an error, not a comment, where the command expects a value.
pub fn split(mut line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    while !line.is_empty() {
        let first = first_line(line)?;
        words.extend(first.words);
        line = first.rest;
    }
    Ok(words)
}

/// The words up to a line break outside quotes.
pub struct Line<'a> {
    /// The words, without their quotes.
    pub words: Vec<String>,
    /// The indexes of the words that began with a quote.
    pub quoted: Vec<usize>,
    /// The text after the line break.
    pub rest: &'a str,
}

/// Like [`split`], for the first line of a file. A word that begins with a quote may span lines.
pub fn first_line(line: &str) -> Result<Line<'_>, String> {
    let mut words = Vec::new();
    let mut quoted = Vec::new();
    let mut word: Option<String> = None;
    // Whether the current word starts with an unquoted bracket, so that quotes in it are part of the value.
    let mut is_structured = false;
    let mut characters = line.chars();
    let peek = |characters: &Chars<'_>| characters.clone().next();
    loop {
        let rest = characters.as_str();
        if word.is_none()
            && let Some(json) = leading_json(rest)
        {
            words.push(json.to_owned());
            characters = rest[json.len()..].chars();
            continue;
        }
        let Some(c) = characters.next() else { break };
        if word.is_none() {
            is_structured = matches!(c, '{' | '[' | '<');
            quoted.extend(matches!(c, '\'' | '"').then_some(words.len()));
        }
        // Otherwise the apostrophes of two lines would silently join them.
        let is_multiline = quoted.last() == Some(&words.len());
        let continues = |c: &char| *c != '\n' || is_multiline;
        match c {
            '\n' => break,
            c if c.is_whitespace() => words.extend(word.take()),
            '#' if word.is_none() => {
                let text = rest.split_whitespace().next().unwrap_or_default();
                if text.contains(char::is_alphanumeric) && lacks_value(&words) {
                    return Err(format!(
                        "ambiguous {text}: an unquoted # starts a comment; write '{text}' if it is a value, \
                         or put a space after # if it is a comment"
                    ));
                }
                characters.find(|c| *c == '\n');
                break;
            }
            '"' if is_structured => {
                return Err("the value is not valid JSON, so its double quotes would be stripped; to keep \
                            them, put it in single quotes"
                    .into());
            }
            '\'' if is_structured => {
                return Err(
                    "the single quotes in the value would be stripped; to keep them, put it in double quotes"
                        .into(),
                );
            }
            '\\' if peek(&characters).is_some_and(char::is_alphanumeric) => {
                word.get_or_insert_default().push(c)
            }
            '\'' => {
                let word = word.get_or_insert_default();
                loop {
                    match characters.next().filter(continues) {
                        Some('\'') => break,
                        Some(c) => word.push(c),
                        None => return Err("unterminated single quote".into()),
                    }
                }
            }
            '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match characters.next().filter(continues) {
                        Some('"') => break,
                        Some('\\') if matches!(peek(&characters), Some('"' | '\\')) => {
                            word.extend(characters.next());
                        }
                        Some(c) => word.push(c),
                        None => return Err("unterminated double quote".into()),
                    }
                }
            }
            '\\' => match characters.next().filter(|c| *c != '\n') {
                Some(c) => word.get_or_insert_default().push(c),
                None => return Err("the line ends with a backslash that has no character to escape".into()),
            },
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Ok(Line { words, quoted, rest: characters.as_str() })
}

/// Returns the JSON object or array at the start of `text`, if whitespace or the end of the text follows it.
fn leading_json(text: &str) -> Option<&str> {
    if !text.starts_with(['{', '[']) {
        return None;
    }
    let mut values = serde_json::Deserializer::from_str(text).into_iter::<IgnoredAny>();
    values.next()?.ok()?;
    let (json, rest) = text.split_at_checked(values.byte_offset())?;
    rest.chars().next().is_none_or(char::is_whitespace).then_some(json)
}

/// Returns whether `words` form a command that takes a value, such as `set PATH`, with the value still
/// missing.
fn lacks_value(words: &[String]) -> bool {
    let is_option_value =
        |index: usize| index > 0 && ["--ttl", "--acl", "--version"].contains(&words[index - 1].as_str());
    let is_option = |word: &str| {
        word.strip_prefix('-').is_some_and(|name| name.starts_with(|c: char| !c.is_ascii_digit()))
    };
    let positional =
        words.iter().enumerate().filter(|(index, word)| !is_option(word) && !is_option_value(*index));
    let positional: Vec<&str> = positional.map(|(_, word)| word.as_str()).collect();
    matches!(positional[..], ["create" | "set", _] | ["config", "put" | "set", _])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_split_as_shells_do() {
        for (line, words) in [
            ("", &[][..]),
            ("  get   /a  ", &["get", "/a"]),
            ("set /a 'two words'", &["set", "/a", "two words"]),
            (r#"set /a "say \"hi\" \n""#, &["set", "/a", r#"say "hi" \n"#]),
            (r"set /a one\ word", &["set", "/a", "one word"]),
            ("set /a ''", &["set", "/a", ""]),
            ("set /a pre'fix and 'rest", &["set", "/a", "prefix and rest"]),
            (r"set /a '<b>it'\''s</b>'", &["set", "/a", "<b>it's</b>"]),
            ("get /a # look", &["get", "/a"]),
            ("get /a#b", &["get", "/a#b"]),
            ("# all of it", &[]),
        ] {
            assert_eq!(split(line).expect(line), words, "{line}");
        }
    }

    #[test]
    fn values_are_kept_whole_or_rejected() {
        for value in [
            r#"{"a":1}"#,
            r#"{"a": "it's #1\n", "b": [1, 2]}"#,
            r#"["x", "y"]"#,
            r"C:\temp\new",
            "{a:1}",
            "[::1]:80",
        ] {
            assert_eq!(
                split(&format!("set /a {value} --version 2")).expect(value),
                ["set", "/a", value, "--version", "2"]
            );
        }
        for line in [r#"set /a '{"a":1}'"#, r#"set /a {\"a\":1}"#, r#"set /a "{\"a\":1}""#] {
            assert_eq!(split(line).expect(line)[2], r#"{"a":1}"#);
        }
        for (line, mentions) in [
            ("create /a #ff0000", "'#ff0000'"),
            ("create -s /a --ttl 5s #1", "'#1'"),
            ("config put colour #f00", "'#f00'"),
            (r#"set /a {"a":1,}"#, "single quotes"),
            (r#"set /a <a="b"/>"#, "single quotes"),
            ("set /a {'a':1}", "double quotes"),
        ] {
            assert!(split(line).expect_err(line).contains(mentions), "{line}");
        }
        for line in ["create /a # empty", "create /a x #why", "delete /a #why", "#create /a"] {
            assert!(split(line).is_ok(), "{line}");
        }
    }

    #[test]
    fn unterminated_quotes_and_escapes_are_errors() {
        for line in ["set /a 'x", "set /a \"x", "set /a x\\"] {
            assert!(split(line).is_err(), "{line}");
        }
    }
}
