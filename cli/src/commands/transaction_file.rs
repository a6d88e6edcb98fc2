//! Parses the input of `quorate txn`: one operation per line, in command-line syntax.
//!
//! ```text
//! # Update the service only if it is unchanged and the lock is still held.
//! check  /service --version 3
//! guard  lock /locks/service 1207
//! create /service/new "some data" --sequential
//! set    /service/mark 'new' --version 7
//! delete /service/old
//! ```

use std::time::Duration;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use quorate_core::access::acl::AclEntry;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Create, Guard, MultiOperation};

use crate::commands::create::mode;
use crate::failure::{Failure, Outcome};
use crate::values::{DataArgument, ValueArguments, parse_acl_entry, parse_duration};
use crate::words;

/// One line of a transaction file.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, disable_help_flag = true, disable_help_subcommand = true)]
struct Line {
    #[command(subcommand)]
    operation: LineOperation,
}

#[derive(Debug, Subcommand)]
enum LineOperation {
    Create {
        path: String,
        #[command(flatten)]
        data: ValueArguments,
        #[arg(short, long, conflicts_with = "container")]
        sequential: bool,
        #[arg(long, conflicts_with = "ttl")]
        container: bool,
        #[arg(long, value_parser = parse_duration)]
        ttl: Option<Duration>,
        #[arg(long, value_parser = parse_acl_entry)]
        acl: Vec<AclEntry>,
    },
    Set {
        path: String,
        #[command(flatten)]
        data: ValueArguments,
        #[arg(long, allow_negative_numbers = true, default_value_t = -1)]
        version: i32,
    },
    Delete {
        path: String,
        #[arg(long, allow_negative_numbers = true, default_value_t = -1)]
        version: i32,
    },
    Check {
        path: String,
        #[arg(long, allow_negative_numbers = true, default_value_t = -1)]
        version: i32,
    },
    #[command(arg_required_else_help = false)]
    Guard {
        #[command(subcommand)]
        condition: LineGuard,
    },
}

#[derive(Debug, Subcommand)]
enum LineGuard {
    /// Requires that the lock at `path` is held with the fencing token `token`.
    Lock { path: String, token: u64 },
    /// Requires that the node's data was last set by transaction `zxid`.
    Modified { path: String, zxid: u64 },
    /// Requires that the node was created by transaction `zxid`.
    Created { path: String, zxid: u64 },
    /// Requires that the node does not exist.
    Absent { path: String },
}

/// Parses a whole file.
///
/// # Errors
/// Returns a usage error with the line number and the cause.
pub fn parse(mut text: &str) -> Outcome<Vec<MultiOperation>> {
    let mut operations = Vec::new();
    let mut grammar = Line::command();
    let mut number = 1;
    while !text.is_empty() {
        let wrong = |problem: String| Failure::usage(format!("line {number}: {problem}"));
        let line = words::first_line(text).map_err(wrong)?;
        if !line.words.is_empty() {
            operations.push(parse_line(&mut grammar, &line).map_err(wrong)?);
        }
        number += text[..text.len() - line.rest.len()].matches('\n').count();
        text = line.rest;
    }
    Ok(operations)
}

fn parse_line(grammar: &mut clap::Command, line: &words::Line<'_>) -> Result<MultiOperation, String> {
    let mut parse = |words: &[String]| {
        grammar.try_get_matches_from_mut(words).and_then(|found| Line::from_arg_matches(&found))
    };
    // A generated file may quote every word, so a quoted word is the value only if it is no valid option. In such a
    // file, a word that begins with -- is more likely a wrong option than a value.
    let quotes_everything = line.quoted.contains(&0);
    let may_be_value = |word: &str| {
        let is_like_option =
            word.strip_prefix("--").is_some_and(|name| name.starts_with(char::is_alphabetic));
        word.starts_with('-') && !(quotes_everything && is_like_option)
    };
    let parsed = parse(&line.words).or_else(|error| {
        let Some(&index) = line.quoted.iter().find(|index| may_be_value(&line.words[**index])) else {
            return Err(error);
        };
        let mut words = line.words.clone();
        words[index].insert_str(0, "--text=");
        parse(&words).map_err(|_| error)
    });
    let has_quoted_dash = line.quoted.iter().any(|index| line.words[*index] == "-");
    operation(parsed.map_err(|error| first_sentence(&error))?.operation, has_quoted_dash)
        .map_err(|failure| failure.to_string())
}

fn operation(line: LineOperation, has_quoted_dash: bool) -> Outcome<MultiOperation> {
    // Standard input holds the transaction itself, so a quoted - can only be text.
    let read = |data: DataArgument| match data {
        DataArgument::Stdin if has_quoted_dash => Ok(bytes::Bytes::from_static(b"-")),
        DataArgument::Stdin => {
            Err(Failure::usage("cannot read data from standard input inside a transaction; use @FILE"))
        }
        data => data.read(),
    };
    Ok(match line {
        LineOperation::Create { path, data, sequential, container, ttl, acl } => {
            MultiOperation::Create(Create {
                path,
                data: data.given().map(read).transpose()?,
                acl: if acl.is_empty() { AclEntry::open() } else { acl },
                mode: mode(false, sequential, container, ttl),
            })
        }
        LineOperation::Set { path, data, version } => {
            MultiOperation::SetData { path, data: Some(read(data.required()?)?), version }
        }
        LineOperation::Delete { path, version } => MultiOperation::Delete { path, version },
        LineOperation::Check { path, version } => MultiOperation::Check { path, version },
        LineOperation::Guard { condition } => MultiOperation::Guard(match condition {
            LineGuard::Lock { path, token } => Guard::Lock { path, token: Zxid(token) },
            LineGuard::Modified { path, zxid } => Guard::Modified { path, zxid: Zxid(zxid) },
            LineGuard::Created { path, zxid } => Guard::Created { path, zxid: Zxid(zxid) },
            LineGuard::Absent { path } => Guard::Absent { path },
        }),
    })
}

/// Returns the operation and its path, such as "create /a" or "guard absent /b".
pub fn name_of(operation: &MultiOperation) -> String {
    let (what, path) = match operation {
        MultiOperation::Create(create) => ("create", &create.path),
        MultiOperation::SetData { path, .. } => ("set", path),
        MultiOperation::Delete { path, .. } => ("delete", path),
        MultiOperation::Check { path, .. } => ("check", path),
        MultiOperation::Guard(Guard::Lock { path, .. }) => ("guard lock", path),
        MultiOperation::Guard(Guard::Modified { path, .. }) => ("guard modified", path),
        MultiOperation::Guard(Guard::Created { path, .. }) => ("guard created", path),
        MultiOperation::Guard(Guard::Absent { path }) => ("guard absent", path),
    };
    format!("{what} {path}")
}

/// Returns the first paragraph of a clap error as one line.
fn first_sentence(error: &clap::Error) -> String {
    let text = error.to_string();
    let paragraph = text.split("\n\n").next().unwrap_or_default();
    let line = paragraph.lines().map(str::trim).collect::<Vec<&str>>().join(" ");
    line.strip_prefix("error: ").map(Into::into).unwrap_or(line)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_core::tree::znode::CreateMode;

    use super::*;

    fn one(line: &str) -> MultiOperation {
        let mut operations = parse(line).expect(line);
        assert_eq!(operations.len(), 1, "{line}");
        operations.remove(0)
    }

    #[test]
    fn every_operation_is_parsed() {
        let create = |path: &str, data: Option<&'static [u8]>, mode| {
            let data = data.map(Bytes::from_static);
            MultiOperation::Create(Create { path: path.into(), data, acl: AclEntry::open(), mode })
        };
        assert_eq!(one("create /a"), create("/a", None, CreateMode::Persistent));
        assert_eq!(one("create /a 'x y' -s"), create("/a", Some(b"x y"), CreateMode::PersistentSequential));
        assert_eq!(one("create --container /a"), create("/a", None, CreateMode::Container));
        assert_eq!(one("create /a --ttl 30s"), create("/a", None, CreateMode::Ttl { ttl_ms: 30_000 }));
        let set = |version| MultiOperation::SetData { path: "/a".into(), data: Some("5".into()), version };
        assert_eq!(one("set /a 5"), set(-1));
        assert_eq!(one("set /a 5 --version 7"), set(7));
        assert_eq!(one("delete /a --version 2"), MultiOperation::Delete { path: "/a".into(), version: 2 });
        assert_eq!(one("check /a"), MultiOperation::Check { path: "/a".into(), version: -1 });
        for (line, guard) in [
            ("guard lock /l 12", Guard::Lock { path: "/l".into(), token: Zxid(12) }),
            ("guard modified /a 3", Guard::Modified { path: "/a".into(), zxid: Zxid(3) }),
            ("guard created /a 4", Guard::Created { path: "/a".into(), zxid: Zxid(4) }),
            ("guard absent /a", Guard::Absent { path: "/a".into() }),
        ] {
            assert_eq!(one(line), MultiOperation::Guard(guard));
        }
    }

    #[test]
    fn comments_and_empty_lines_are_ignored() {
        let operations = parse("# a comment\n\n  check /a  # another\nguard absent /b\n").expect("parses");
        let names: Vec<String> = operations.iter().map(name_of).collect();
        assert_eq!(names, ["check /a", "guard absent /b"]);
    }

    #[test]
    fn an_error_names_its_line_in_one_line() {
        for (line, mentions) in [
            ("crate /a", "crate"),
            ("create", "PATH"),
            ("set /a", "DATA"),
            ("check /a --version x", "x"),
            ("guard", "subcommand"),
            ("guard lock /l", "TOKEN"),
            ("create -e /a", "-e"),
            ("set /a 'x", "unterminated"),
            ("set /a -", "standard input"),
            ("set /a @/no/such/file", "/no/such/file"),
        ] {
            let failure = parse(&format!("check /a\n\n{line}\n")).expect_err(line);
            let message = failure.to_string();
            assert_eq!(failure.exit_code(), 2, "{line}");
            assert!(message.starts_with("line 3: "), "{message}");
            assert!(message.contains(mentions), "{message}");
            assert!(!message.contains('\n'), "{message}");
        }
    }

    #[test]
    fn a_quoted_value_is_text() {
        for value in ["-Xmx1g", "-", "--", "one\n# two\n"] {
            let expected =
                MultiOperation::SetData { path: "/a".into(), data: Some(value.into()), version: 3 };
            assert_eq!(parse(&format!("# it's\nset /a '{value}' --version 3\n")).expect(value), [expected]);
        }
        assert_eq!(one("set /a -- '-'"), one("set /a --text=-"));
        for (text, line) in
            [("set /a 'x\ny'\nset /a -Xmx1g", "line 3"), ("set /a it's\nset /b it's", "line 1")]
        {
            assert!(parse(text).expect_err(text).to_string().starts_with(line), "{text}");
        }
    }

    #[test]
    fn a_quoted_option_does_not_become_the_value() {
        assert!(parse("set /a '--version=3'").is_err());
        assert!(parse("'create' '/a' '--ephemeral'").is_err());
        assert!(parse("create /a '--verbose'").is_ok());
        assert!(parse("'create' '/a' '-Xmx1g'").is_ok());
    }
}
