//! Reads the shell's input: line editing, history and tab completion.

use std::io::BufRead;
use std::path::PathBuf;
use std::time::Duration;

use quorate_core::text::{TextError, decode};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Context, Editor, Helper, Highlighter, Hinter, Validator};
use tokio::sync::mpsc;

use crate::failure::{Failure, Outcome};

/// How long the prompt waits for completions before offering none.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(2);

/// A request from the reader thread to the async task.
#[derive(Debug)]
pub enum ShellRequest {
    /// Runs `line` and then sends the next prompt to `done`.
    Run { line: String, done: std::sync::mpsc::Sender<String> },
    /// Computes the completions for `line`.
    Complete { line: String, reply: std::sync::mpsc::Sender<Candidates> },
}

/// The completions for the last word of a line, which starts at byte offset `start`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Candidates {
    pub start: usize,
    pub words: Vec<String>,
}

/// Reads lines until the input ends or the shell exits.
pub fn run(is_interactive: bool, mut prompt: String, requests: &mpsc::Sender<ShellRequest>) -> Outcome {
    if !is_interactive {
        return run_script(std::io::stdin().lock(), |line| submit_line(requests, line).is_some());
    }
    let failed = |error: ReadlineError| Failure::other(format!("cannot read the terminal: {error}"));
    let config = Config::builder().completion_type(CompletionType::List).auto_add_history(false).build();
    let mut editor: Editor<Completions, FileHistory> = Editor::with_config(config).map_err(failed)?;
    editor.set_helper(Some(Completions { requests: requests.clone() }));
    let history = history_file();
    if let Some(file) = &history {
        // A missing or unreadable history file is not an error.
        let _ = editor.load_history(file);
    }
    loop {
        match editor.readline(&prompt) {
            Ok(line) => {
                if should_save_in_history(&line) {
                    // Saving history is best effort.
                    let _ = editor.add_history_entry(&line);
                    let _ = history.as_ref().map(|file| editor.append_history(file));
                }
                let Some(next) = submit_line(requests, line) else { break Ok(()) };
                prompt = next;
            }
            Err(ReadlineError::Interrupted) => {}
            Err(ReadlineError::Eof) => break Ok(()),
            Err(error) => break Err(failed(error)),
        }
    }
}

/// Passes each line of a script to `run` as it is read, until `run` returns false.
fn run_script(mut script: impl BufRead, mut run: impl FnMut(String) -> bool) -> Outcome {
    let mut bytes = Vec::new();
    for number in 1.. {
        bytes.clear();
        if script.read_until(b'\n', &mut bytes)? == 0 {
            break;
        }
        let is_utf16 = matches!(bytes[..], [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        if number == 1 && is_utf16 {
            // In UTF-16 a newline takes two bytes, so the script cannot be read line by line here. Read the
            // rest and decode it as a whole.
            script.read_to_end(&mut bytes)?;
        }
        let wrong = |error: TextError| TextError { line: number - 1 + error.line }.to_string();
        let text = decode(&bytes).map_err(|error| Failure::usage(wrong(error)))?;
        if !text.lines().all(|line| run(line.to_owned())) {
            break;
        }
    }
    Ok(())
}

/// Sends a line to the shell and waits until it has run. Returns the next prompt, unless the shell has exited.
fn submit_line(requests: &mpsc::Sender<ShellRequest>, line: String) -> Option<String> {
    let (done, is_done) = std::sync::mpsc::channel();
    requests.blocking_send(ShellRequest::Run { line, done }).ok()?;
    is_done.recv().ok()
}

/// Returns whether to save a line in the history. Lines with credentials must not be written to disk.
fn should_save_in_history(line: &str) -> bool {
    let line = line.trim();
    let has_secret = ["--auth", "--zookeeper-auth", "digest:"].iter().any(|marker| line.contains(marker));
    let has_word = |wanted| line.split_whitespace().any(|word| word == wanted);
    let may_name_token = has_word("token") && has_word("revoke");
    !(line.is_empty() || has_secret || has_word("auth") || may_name_token)
}

/// Returns the path of the history file, creating its directory if necessary.
fn history_file() -> Option<PathBuf> {
    let state = std::env::var_os("XDG_STATE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
    let home = || std::env::var_os("HOME").map(|home| PathBuf::from(home).join(".local/state"));
    let directory = state.or_else(home)?.join("quorate");
    std::fs::create_dir_all(&directory).ok()?;
    Some(directory.join("history"))
}

#[derive(Helper, Highlighter, Hinter, Validator)]
struct Completions {
    requests: mpsc::Sender<ShellRequest>,
}

impl Completer for Completions {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        let (reply, replies) = std::sync::mpsc::channel();
        let line = line[..at].to_string();
        let sent = self.requests.blocking_send(ShellRequest::Complete { line, reply });
        let candidates = match sent {
            Ok(()) => replies.recv_timeout(COMPLETION_TIMEOUT).unwrap_or_default(),
            Err(_) => Candidates::default(),
        };
        Ok((candidates.start, candidates.words))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_may_have_a_byte_order_mark_and_any_line_ending() {
        let script = "set /a 1\n\nget /a\n";
        let utf16: Vec<u8> =
            "\u{feff}".encode_utf16().chain(script.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        for saved in [
            script.into(),
            format!("\u{feff}{script}").into_bytes(),
            script.replace('\n', "\r\n").into_bytes(),
            script.replace('\n', "\r").into_bytes(),
            utf16,
        ] {
            let mut lines = Vec::new();
            let run = |line| {
                lines.push(line);
                true
            };
            run_script(&saved[..], run).expect("a script");
            assert_eq!(lines, ["set /a 1", "", "get /a"], "{saved:x?}");
        }
        let latin1 = run_script(&b"get /a\nget /\xe4\n"[..], |_| true);
        assert!(latin1.expect_err("Latin-1").to_string().contains("line 2"));
    }

    #[test]
    fn credentials_are_not_saved_in_history() {
        assert!(should_save_in_history("get /author"));
        assert!(!should_save_in_history("auth digest:a:b"));
        assert!(!should_save_in_history(" get /a --auth digest:a:b"));
        assert!(!should_save_in_history("import zookeeper --from a:1 --zookeeper-auth digest:super:b"));
        assert!(!should_save_in_history("role grant admin digest:a:b"));
        assert!(!should_save_in_history("token revoke secret"));
        assert!(!should_save_in_history("  "));
    }
}
