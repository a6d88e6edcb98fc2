//! Formats sizes, durations, digests and errors.

/// Formats a size in binary units, such as "512 B", "1.5 KiB" or "3.0 MiB".
pub fn size(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().iec().to_string()
}

/// Formats a duration given in milliseconds, such as "250 ms", "4.0 s", "3m 20s", "5h 3m" or "12d 4h".
pub fn duration(ms: u64) -> String {
    let seconds = ms / 1000;
    match seconds {
        0 => format!("{ms} ms"),
        1..60 => format!("{:.1} s", ms as f64 / 1000.0),
        60..3600 => format!("{}m {}s", seconds / 60, seconds % 60),
        3600..86400 => format!("{}h {}m", seconds / 3600, seconds % 3600 / 60),
        _ => format!("{}d {}h", seconds / 86400, seconds % 86400 / 3600),
    }
}

/// Formats bytes as lowercase hexadecimal.
pub fn hex(bytes: &[u8]) -> String {
    hex::encode(bytes)
}

/// Returns the message of the innermost error, for libraries whose outer errors name only their own steps.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_and_durations_have_fitting_units() {
        assert_eq!(size(0), "0 B");
        assert_eq!(size(1023), "1023 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(3 << 20), "3.0 MiB");
        assert_eq!(duration(250), "250 ms");
        assert_eq!(duration(4_000), "4.0 s");
        assert_eq!(duration(200_000), "3m 20s");
        assert_eq!(duration(18_180_000), "5h 3m");
        assert_eq!(duration(1_051_200_000), "12d 4h");
    }
}
