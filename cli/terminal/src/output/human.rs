//! Formats times, sizes and data for human-readable output. Control characters in stored data are escaped, so
//! they never reach a terminal.

pub use quorate_backup::now_ms;
use quorate_core::id::Timestamp;
pub use quorate_core::text::human::{duration, size};
use quorate_core::text::{escape, escape_bytes};

/// Formats a timestamp with its age, as in "2026-11-21 08:46:54 UTC (3m 20s ago)".
pub fn time(at: Timestamp, now_ms: i64) -> String {
    let ago = now_ms.saturating_sub(at.0);
    match u64::try_from(ago) {
        Ok(ago) => format!("{} UTC ({} ago)", at.in_utc(), duration(ago)),
        Err(_) => format!("{} UTC", at.in_utc()),
    }
}

/// Formats data as multi-line text. Invalid UTF-8 and control characters other than newline and tab are
/// escaped.
pub fn block(data: &[u8]) -> String {
    escape_bytes(data, &['\n', '\t'])
}

/// Formats data as one line, truncated to `width` characters.
pub fn excerpt(data: &[u8], width: usize) -> String {
    let head = &data[..data.len().min(4 * width)];
    let text = escape_bytes(head, &[]);
    if head.len() == data.len() && text.chars().count() <= width {
        return text;
    }
    let mut short: String = text.chars().take(width.saturating_sub(1)).collect();
    short.push('…');
    short
}

/// Formats text as one line by escaping all control characters.
pub fn line(text: &str) -> String {
    escape(text).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dates_are_gregorian() {
        for (ms, text) in [
            (0, "1970-01-01 00:00:00"),
            (951_782_400_000, "2000-02-29 00:00:00"),
            (1_795_250_814_000, "2026-11-21 08:46:54"),
            (-1_000, "1969-12-31 23:59:59"),
            (-1, "1969-12-31 23:59:59"),
            (i64::MAX, "9223372036854775807 ms"),
            (4_107_542_400_000, "2100-03-01 00:00:00"),
        ] {
            assert_eq!(Timestamp(ms).in_utc(), text);
        }
    }

    #[test]
    fn no_control_sequence_reaches_the_terminal() {
        assert_eq!(block(b"a\nb\tc"), "a\nb\tc");
        assert_eq!(block(b"\x1b[2Jx\x00\x7f"), "\\u{1b}[2Jx\\u{0}\\u{7f}");
        assert_eq!(block(b"gr\xc3\xbcn \xff\xfe"), "gr\u{fc}n \\xff\\xfe");
        assert_eq!(excerpt(b"a\nb", 10), "a\\nb");
        assert_eq!(line("a\nb\u{9b}c"), "a\\nb\\u{9b}c");
    }

    #[test]
    fn a_truncated_excerpt_ends_with_an_ellipsis() {
        assert_eq!(excerpt(b"abcdef", 6), "abcdef");
        assert_eq!(excerpt(b"abcdefg", 6), "abcde…");
        assert_eq!(excerpt(&[b'a'; 1000], 6), "aaaaa…");
    }
}
