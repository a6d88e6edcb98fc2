//! Splits a command line into words: `create /a data="x y" seq`.
//!
//! Spaces separate words, except inside double quotes. `\0` and `\u{1f}` are character escapes. A word that
//! the command does not consume is an error in the script.

use std::collections::VecDeque;

/// The words of one command that have not been consumed yet.
#[derive(Clone, Debug)]
pub struct Words {
    line: String,
    words: VecDeque<String>,
}

impl Words {
    /// Splits `line` into words.
    pub fn new(line: &str) -> Words {
        let (mut words, mut word, mut started, mut quoted) = (VecDeque::new(), String::new(), false, false);
        let mut characters = line.chars();
        while let Some(character) = characters.next() {
            match character {
                '"' => (quoted, started) = (!quoted, true),
                ' ' if !quoted => {
                    if started {
                        words.push_back(std::mem::take(&mut word));
                    }
                    started = false;
                }
                '\\' => {
                    word.push(escaped(&mut characters).unwrap_or_else(|| panic!("bad escape in {line:?}")));
                    started = true;
                }
                _ => {
                    word.push(character);
                    started = true;
                }
            }
        }
        assert!(!quoted, "no closing quote in {line:?}");
        if started {
            words.push_back(word);
        }
        Words { line: line.to_owned(), words }
    }

    /// Consumes the next word. Panics if there is none.
    pub fn next(&mut self) -> String {
        self.words
            .pop_front()
            .unwrap_or_else(|| panic!("an argument is missing in the script line {:?}", self.line))
    }

    /// Consumes the next word, if there is one.
    pub fn next_if_any(&mut self) -> Option<String> {
        self.words.pop_front()
    }

    /// Consumes the words up to the next `;`, and returns them as a separate command.
    pub fn next_part(&mut self) -> Option<Words> {
        if self.words.is_empty() {
            return None;
        }
        let end = self.words.iter().position(|word| word == ";").unwrap_or(self.words.len());
        let words = self.words.drain(..end).collect();
        self.words.pop_front();
        Some(Words { line: self.line.clone(), words })
    }

    /// Consumes the word `flag`, and returns whether it was present.
    pub fn flag(&mut self, flag: &str) -> bool {
        let index = self.words.iter().position(|word| word == flag);
        index.and_then(|index| self.words.remove(index)).is_some()
    }

    /// Consumes `name=value`, if present, and returns the value.
    pub fn option(&mut self, name: &str) -> Option<String> {
        let is_named = |word: &String| word.strip_prefix(name).is_some_and(|rest| rest.starts_with('='));
        let index = self.words.iter().position(is_named)?;
        self.words.remove(index).map(|word| word[name.len() + 1..].to_owned())
    }

    /// Consumes `name=number`, if present, and returns the parsed number.
    pub fn number<N: std::str::FromStr>(&mut self, name: &str) -> Option<N> {
        let text = self.option(name)?;
        Some(text.parse().unwrap_or_else(|_| panic!("{name}={text} is not a number in {:?}", self.line)))
    }

    /// Panics if any word has not been consumed.
    pub fn finish(self) {
        assert!(
            self.words.is_empty(),
            "unexpected arguments {:?} in the script line {:?}",
            self.words,
            self.line
        );
    }
}

fn escaped(characters: &mut std::str::Chars<'_>) -> Option<char> {
    match characters.next()? {
        '0' => Some('\0'),
        'u' => {
            let code: String =
                characters.by_ref().skip(1).take_while(|character| *character != '}').collect();
            char::from_u32(u32::from_str_radix(&code, 16).ok()?)
        }
        _ => None,
    }
}
