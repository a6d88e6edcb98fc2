//! Parses Java's login configuration format, in which ZooKeeper servers keep their SASL settings:
//!
//! ```text
//! Server {
//!     org.apache.zookeeper.server.auth.DigestLoginModule required
//!     user_app="secret";
//! };
//! ```
//!
//! Errors give a line number and never quote the file, because it contains passwords.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

/// The section that configures a ZooKeeper server.
const SERVER: &str = "Server";

/// One entry of a section.
pub struct LoginModule {
    /// The name of the Java class.
    pub class: String,
    /// The module's options.
    pub options: BTreeMap<String, String>,
}

/// Returns the login modules of the `Server` section, or none if the file has no such section.
///
/// # Errors
/// Fails if the file has a syntax error. The message describes the first one and gives its line number.
pub fn server_modules(text: &str) -> Result<Vec<LoginModule>, String> {
    let mut parser = Parser { rest: text.chars().peekable(), line: 1 };
    parser.file().map_err(|problem| format!("line {}: {problem}", parser.line))
}

#[derive(PartialEq)]
enum Token {
    /// A word or a quoted string.
    Text(String),
    Symbol(char),
    End,
}

struct Parser<'a> {
    rest: Peekable<Chars<'a>>,
    line: usize,
}

impl Parser<'_> {
    fn file(&mut self) -> Result<Vec<LoginModule>, &'static str> {
        let mut server = None;
        loop {
            let section = match self.token()? {
                Token::End => return Ok(server.unwrap_or_default()),
                Token::Text(section) => section,
                Token::Symbol(_) => return Err("expected the name of a section"),
            };
            self.symbol('{', "expected { after the name of the section")?;
            let mut modules = Vec::new();
            loop {
                match self.token()? {
                    Token::Symbol('}') => break,
                    Token::Text(class) => modules.push(self.module(class)?),
                    _ => return Err("expected a login module or }"),
                }
            }
            self.symbol(';', "expected ; after }")?;
            if section == SERVER && server.replace(modules).is_some() {
                return Err("the Server section occurs twice");
            }
        }
    }

    fn module(&mut self, class: String) -> Result<LoginModule, &'static str> {
        let flags = ["required", "requisite", "sufficient", "optional"];
        if !matches!(self.token()?, Token::Text(flag) if flags.contains(&flag.to_lowercase().as_str())) {
            return Err("expected required, requisite, sufficient or optional after the login module");
        }
        let mut options = BTreeMap::new();
        loop {
            let key = match self.token()? {
                Token::Symbol(';') => return Ok(LoginModule { class, options }),
                Token::Text(key) => key,
                _ => return Err("expected an option of the login module, or a closing ';'"),
            };
            self.symbol('=', "expected = after the name of the option")?;
            match self.token()? {
                // Java would replace this with a system property. Taken literally it would be a guessable password.
                Token::Text(value) if value.contains("${") => {
                    return Err(
                        "${…} is not supported; replace the property reference with its literal value",
                    );
                }
                Token::Text(value) => options.insert(key, value),
                _ => return Err("expected the value of the option"),
            };
        }
    }

    fn symbol(&mut self, expected: char, problem: &'static str) -> Result<(), &'static str> {
        if self.token()? == Token::Symbol(expected) { Ok(()) } else { Err(problem) }
    }

    fn token(&mut self) -> Result<Token, &'static str> {
        let is_word = |character: &char| character.is_alphanumeric() || "_-.$*".contains(*character);
        loop {
            match self.character() {
                None => return Ok(Token::End),
                Some('/') if self.rest.next_if_eq(&'/').is_some() => {
                    while self.rest.next_if(|next| *next != '\n').is_some() {}
                }
                Some('/') if self.rest.next_if_eq(&'*').is_some() => {
                    while self.character().ok_or("unterminated comment: expected */")? != '*'
                        || self.rest.next_if_eq(&'/').is_none()
                    {}
                }
                Some(quote @ ('"' | '\'')) => return self.quoted(quote).map(Token::Text),
                Some(first) if is_word(&first) => {
                    let rest = std::iter::from_fn(|| self.rest.next_if(is_word));
                    return Ok(Token::Text(std::iter::once(first).chain(rest).collect()));
                }
                Some(space) if space.is_whitespace() => {}
                Some(symbol) => return Ok(Token::Symbol(symbol)),
            }
        }
    }

    fn quoted(&mut self, quote: char) -> Result<String, &'static str> {
        let mut text = String::new();
        loop {
            text.push(match self.quoted_character()? {
                '\\' => self.escape()?,
                end if end == quote => return Ok(text),
                other => other,
            });
        }
    }

    /// Reads what follows a backslash, as `java.io.StreamTokenizer` does.
    fn escape(&mut self) -> Result<char, &'static str> {
        Ok(match self.quoted_character()? {
            'a' => '\x07',
            'b' => '\x08',
            'f' => '\x0c',
            'n' => '\n',
            'r' => '\r',
            't' => '\t',
            'v' => '\x0b',
            // Up to three octal digits, while the value fits in a byte.
            first @ '0'..='7' => {
                let digits = std::iter::from_fn(|| self.rest.next_if(|next| next.is_digit(8)));
                let digits = digits.take(if first <= '3' { 2 } else { 1 });
                char::from(digits.fold(first as u8 - b'0', |code, digit| code * 8 + (digit as u8 - b'0')))
            }
            other => other,
        })
    }

    fn quoted_character(&mut self) -> Result<char, &'static str> {
        self.rest
            .next()
            .filter(|next| *next != '\n')
            .ok_or("unterminated quoted value: expected a closing quote on the same line")
    }

    fn character(&mut self) -> Option<char> {
        self.rest.next().inspect(|character| self.line += usize::from(*character == '\n'))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_server_section_is_returned() {
        let text = "// users\nClient { a.B required user_x=\"1\"; };\n/* the * server */ Server {\n  a.C REQUIRED debug=true\n\
                    user_app-1 = \"a;b//\\\"c\" // comment\n;\n};";
        let modules = server_modules(text).expect("a valid file");
        assert_eq!(modules.len(), 1);
        assert_eq!(modules[0].class, "a.C");
        let expected = [("debug".into(), "true".into()), ("user_app-1".into(), "a;b//\"c".into())];
        assert_eq!(modules[0].options, expected.into());
        assert!(server_modules("").expect("an empty file").is_empty());
    }

    #[test]
    fn escapes_mean_what_they_mean_in_java() {
        let text = r#"Server { a.B required user_a="\a\b\f\n\r\t\v \1011 \377 \477 \18 \q\\"; };"#;
        let modules = server_modules(text).expect("a valid file");
        assert_eq!(modules[0].options["user_a"], "\x07\x08\x0c\n\r\t\x0b A1 \u{ff} '7 \u{1}8 q\\");
    }

    #[test]
    fn errors_give_the_line_but_no_password() {
        for (text, expected) in [
            ("Server {\n a.B required\n user_a=\"secret\"\n};", "line 4: expected an option"),
            ("Server {\n a.B required user_a=\"secret\n;};", "line 2: unterminated quoted value"),
            ("Server { a.B user_a=\"secret\"; };", "line 1: expected required"),
            ("Server { a.B required user_a=\"${secret}\"; };", "line 1: ${"),
            ("Server { a.B required; }", "line 1: expected ;"),
            ("/* secret", "line 1: unterminated comment"),
        ] {
            let error = server_modules(text).map(drop).expect_err(text);
            assert!(error.starts_with(expected) && !error.contains("secret"), "{error}");
        }
    }
}
