//! Escapes control characters in the log, so that a client's text can neither forge a line nor control a
//! terminal, and hides tokens. Call sites need to do neither.

use std::{fmt, io};

use quorate_core::text::{escape, escape_json, without_tokens};
use tracing_subscriber::field::RecordFields;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};

/// Formats the fields of a text log as usual, and escapes the result.
pub(crate) struct EscapedFields;

impl<'writer> FormatFields<'writer> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'writer>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&escape(&without_tokens(&text)))
    }
}

/// Wraps the writer of a JSON log, and escapes the control characters that JSON allows in strings.
pub(crate) struct EscapedJson<W>(pub W);

impl<'a, W: MakeWriter<'a>> MakeWriter<'a> for EscapedJson<W> {
    type Writer = EscapedJson<W::Writer>;

    fn make_writer(&'a self) -> Self::Writer {
        EscapedJson(self.0.make_writer())
    }
}

impl<W: io::Write> io::Write for EscapedJson<W> {
    /// Escapes and writes one log event. The tracing subscriber passes a whole line in each call.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let escaped =
            escape_json(without_tokens(&String::from_utf8_lossy(line.trim_ascii_end())).into_owned()) + "\n";
        self.0.write_all(escaped.as_bytes()).map(|()| line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn a_clients_text_stays_on_its_line() {
        let path = tempfile::NamedTempFile::new().expect("a temporary file");
        let file = Arc::new(path.reopen().expect("the file exists"));
        let log = || tracing::warn!(node = %"a\nb\u{202e}", "rejected {}", "c\rd");
        let text =
            tracing_subscriber::fmt().with_ansi(false).fmt_fields(EscapedFields).with_writer(file.clone());
        tracing::subscriber::with_default(text.finish(), log);
        tracing::subscriber::with_default(
            tracing_subscriber::fmt().json().with_writer(EscapedJson(file)).finish(),
            log,
        );
        let logged = std::fs::read_to_string(&path).expect("the file exists");
        let [text, json] = logged.lines().collect::<Vec<_>>()[..] else { panic!("not two lines: {logged}") };
        assert!(text.ends_with(r"rejected c\rd node=a\nb\u{202e}"), "{text}");
        assert!(json.contains(r#""node":"a\nb\u202e""#), "{json}");
    }
}
