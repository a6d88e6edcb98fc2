//! Evaluates the variable assignments of a shell script without running it.
//!
//! Whatever only a shell could decide, such as a condition or a command substitution, leaves [`UNKNOWN`] in the words
//! that depend on it.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// Marks a word whose value or presence is unknown. No variable can contain this character.
pub const UNKNOWN: char = '\0';
/// How deeply expansions may be nested. Deeper ones are unknown.
const NESTING_MAX: usize = 8;
/// The longest value of a variable, in bytes. Linux passes no longer one to a program.
const VALUE_BYTES_MAX: usize = 128 << 10;

/// Returns the text of a script that another one sources, or `None` if it is unavailable.
pub type Include<'a> = dyn FnMut(&str) -> Option<String> + 'a;

/// The state of a shell.
#[derive(Default)]
pub struct Shell {
    /// The variables that the scripts inherit.
    pub inherited: BTreeMap<String, String>,
    /// The variables that the scripts have assigned.
    pub assigned: BTreeMap<String, String>,
    /// The words of all other commands.
    pub arguments: Vec<String>,
    /// The number of open conditions, loops and functions.
    blocks: usize,
}

type Text<'a> = Peekable<Chars<'a>>;

impl Shell {
    pub fn run(&mut self, script: &str, include: &mut Include<'_>) {
        let script = format!("{script}\n");
        let (mut text, mut words, mut is_guarded) = (script.chars().peekable(), Vec::new(), false);
        while let Some(next) = text.peek().copied() {
            match next {
                ' ' | '\t' => drop(text.next()),
                '#' => while text.next_if(|c| *c != '\n').is_some() {},
                '\n' | ';' | '&' | '|' | '(' | ')' => {
                    text.next();
                    if !words.is_empty() {
                        self.blocks += usize::from(is_guarded);
                        self.execute(&std::mem::take(&mut words), include);
                        self.blocks = self.blocks.saturating_sub(usize::from(is_guarded));
                        is_guarded = false;
                    }
                    is_guarded |= matches!(next, '&' | '|');
                }
                _ => {
                    let word = self.word(&mut text, " \t\n;&|()", 0);
                    words.extend((!word.is_empty()).then_some(word));
                }
            }
        }
    }

    fn execute(&mut self, words: &[String], include: &mut Include<'_>) {
        let mut words = words.iter().map(String::as_str);
        while let Some(word) = words.next() {
            match word {
                "if" | "case" | "for" | "while" | "until" | "{" => self.blocks += 1,
                "fi" | "esac" | "done" | "}" => self.blocks = self.blocks.saturating_sub(1),
                "then" | "else" | "elif" | "do" | "export" | "readonly" | "declare" | "local" | "-x" => {}
                "." | "source" => {
                    if let Some(script) = words.next().and_then(&mut *include) {
                        self.run(&script, include);
                    }
                    return;
                }
                "unset" => return words.for_each(|name| self.assign(name, String::new())),
                "echo" | "printf" => return,
                _ => match word.split_once('=').filter(|(name, _)| is_name(name.trim_end_matches('+'))) {
                    Some((name, value)) => match name.strip_suffix('+') {
                        Some(name) => self.assign(name, format!("{}{value}", self.value(name).unwrap_or(""))),
                        None => self.assign(name, value.into()),
                    },
                    None if word == "function" => drop(words.next()),
                    None => return self.arguments.extend(words.chain([word]).map(str::to_owned)),
                },
            }
        }
    }

    fn assign(&mut self, name: &str, mut value: String) {
        if self.blocks > 0 {
            // Only the words that both outcomes have are certain.
            let [old, new] =
                [self.value(name).unwrap_or(""), &value].map(|text| Vec::from_iter(text.split_whitespace()));
            let words = old.iter().filter(|word| !new.contains(word)).chain(&new);
            let mark = |word: &&str| match old.contains(word) && new.contains(word) {
                true => (*word).to_owned(),
                false => format!("{word}{UNKNOWN}"),
            };
            value = Vec::from_iter(words.map(mark)).join(" ");
        }
        self.assigned.insert(name.into(), if value.len() > VALUE_BYTES_MAX { UNKNOWN.into() } else { value });
    }

    fn value(&self, name: &str) -> Option<&str> {
        self.assigned.get(name).or(self.inherited.get(name)).map(String::as_str)
    }

    /// Reads and expands a word, up to an unquoted character of `ends`.
    fn word(&self, text: &mut Text<'_>, ends: &str, depth: usize) -> String {
        let (mut word, mut is_quoted) = (String::new(), false);
        while let Some(c) = text.next_if(|c| is_quoted || !ends.contains(*c)) {
            match c {
                '"' => is_quoted = !is_quoted,
                '\'' if !is_quoted => word.extend(text.by_ref().take_while(|c| *c != '\'')),
                '\\' => match text.next_if(|c| !is_quoted || "\"\\$`\n".contains(*c)) {
                    Some('\n') => {}
                    escaped => word.push(escaped.unwrap_or('\\')),
                },
                '`' => {
                    text.by_ref().find(|c| *c == '`');
                    word.push(UNKNOWN);
                }
                '$' => word.push_str(&self.expansion(text, depth)),
                c => word.push(c),
            }
        }
        word
    }

    /// Reads and expands what follows a `$`.
    fn expansion(&self, text: &mut Text<'_>, depth: usize) -> String {
        if depth > NESTING_MAX {
            return UNKNOWN.into();
        }
        if text.next_if_eq(&'(').is_some() {
            let mut open = 1;
            text.find(|c| {
                open += i32::from(*c == '(') - i32::from(*c == ')');
                open == 0
            });
            return UNKNOWN.into();
        }
        let is_braced = text.next_if_eq(&'{').is_some();
        let name = String::from_iter(std::iter::from_fn(|| text.next_if(|c| is_name_char(*c))));
        let (value, mut operation) = (self.value(&name), String::new());
        if is_braced {
            operation = self.word(text, "}", depth + 1);
            text.next();
        }
        match (value, operation.trim_start_matches(':').strip_prefix('-')) {
            _ if name.is_empty() && !is_braced => "$".into(),
            (None | Some(""), Some(default)) => default.into(),
            (Some(value), default) if default.is_some() || operation.is_empty() => value.into(),
            _ => Vec::from_iter(operation.split(' ').map(|word| format!("{UNKNOWN}{word}"))).join(" "),
        }
    }
}

fn is_name(text: &str) -> bool {
    !text.is_empty() && text.chars().all(is_name_char)
}

fn is_name_char(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '_'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn assignments_are_evaluated_as_by_a_shell_or_marked_unknown() {
        for (script, expected) in [
            ("A=x", "x"),
            ("export A=\"x y\" # B=z", "x y"),
            ("A=x\n#A=y\n", "x"),
            ("B='x $y'; A=\"$B ${B}\"z", "x $y x $yz"),
            ("A=\"x \\\n y\"\nA+=\" z\"", "x  y z"),
            ("A=x\nA=y", "y"),
            ("A=x\nunset A", ""),
            ("A=\"${B:-x y}\"", "x y"),
            (". other\nA=\"$A y\"", "included y"),
            ("A=x$B", "x?"),
            ("A=\"x $(cat \"$(y)\") `z`\"", "x ? ?"),
            ("A=x\nif test; then\n A=\"$A y\"\nfi\nA=\"$A z\"", "x y? z"),
            ("A=x\n[ -f y ] && A=y\n", "x? y?"),
            ("test ||\nA=y", "y?"),
            ("case $1 in\n a) A=x ;;\nesac\nA=\"$A y\"", "x? y"),
            ("f() {\n A=x\n}\n", "x?"),
        ] {
            let mut shell = Shell::default();
            shell.run(script, &mut |_| Some("A=included".into()));
            assert_eq!(shell.assigned["A"].replace(UNKNOWN, "?"), expected, "{script}");
        }
    }
}
