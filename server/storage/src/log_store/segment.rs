//! Segment files: naming, creation and appending.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use super::error::LogError;
use super::format::{SEGMENT_HEADER, SegmentHeader};
use crate::files::{self, File, Files};

/// Segment files grow in multiples of this many bytes. If a file's length is not such a multiple, something
/// other than Quorate has truncated it.
pub const PAGE: u64 = 4096;
/// Maximum number of zero bytes per write during preallocation.
const ZEROS: usize = 64 << 10;

static ZERO_BYTES: [u8; ZEROS] = [0; ZEROS];

/// Returns the file name of segment `number`.
pub fn file_name(number: u64) -> String {
    format!("log-{number:016}.seg")
}

/// Parses the segment number from a file name. Returns `None` for other files.
pub fn parse_file_name(name: &str) -> Option<u64> {
    let digits = name.strip_prefix("log-")?.strip_suffix(".seg")?;
    if digits.len() != 16 || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    digits.parse().ok()
}

/// A handle to a segment file, used for reading and deletion.
#[derive(Clone)]
pub struct Segment {
    /// The segment's number. Segments are numbered consecutively.
    pub number: u64,
    /// The path of the file.
    pub path: PathBuf,
    /// The open file.
    pub file: Arc<dyn File>,
    /// The file's length in bytes, including preallocated zeros.
    pub length: u64,
    /// The offset after the last batch. All later bytes are zero.
    pub end: u64,
    /// The offset of the last batch that this process has written, or 0.
    pub last_batch: u64,
    /// The highest index of any entry written to this segment, including truncated entries.
    pub highest_index: Option<u64>,
}

impl Segment {
    /// Returns whether the batch that was written at `offset` has given way to zeros, as in an older copy of the file.
    pub fn has_lost_batch(&self, offset: u64) -> bool {
        debug_assert!(offset <= self.last_batch, "a segment is only appended to");
        let mut header = [0; 16];
        self.file.read_at(offset, &mut header).is_ok() && header == [0; 16]
    }

    /// Syncs the segment file.
    pub fn sync(&self) -> Result<(), LogError> {
        self.file.sync().map_err(LogError::io("sync", &self.path))
    }
}

/// The last segment of the log, to which batches are appended.
pub struct ActiveSegment {
    /// The underlying segment file.
    pub segment: Segment,
    /// The file grows in steps of this many bytes.
    pub growth: u64,
}

impl ActiveSegment {
    /// Creates a preallocated segment file and writes its header. The file is not synced and has a temporary
    /// name until [`ActiveSegment::publish`].
    pub fn create(
        files: &dyn Files,
        directory: &Path,
        header: SegmentHeader,
        growth: u64,
    ) -> Result<ActiveSegment, LogError> {
        let path = directory.join(file_name(header.number));
        let unfinished = files::temporary_name(&path);
        // A crash may have left a temporary file.
        files::ignore_missing(files.remove(&unfinished)).map_err(LogError::io("remove", &unfinished))?;
        let file = files.create(&unfinished).map_err(LogError::io("create", &unfinished))?;
        let segment = Segment {
            number: header.number,
            path,
            file,
            length: 0,
            end: 0,
            last_batch: 0,
            highest_index: None,
        };
        let mut active = ActiveSegment { segment, growth };
        active.append(&header.encode()).map_err(LogError::io("write", &active.segment.path))?;
        debug_assert_eq!(active.segment.end, SEGMENT_HEADER as u64);
        Ok(active)
    }

    /// Syncs the segment and then renames it to its final name. A file with a segment's name therefore always
    /// has a valid header and first batch, even after a crash.
    pub fn publish(&self, files: &dyn Files, directory: &Path) -> Result<(), LogError> {
        let path = &self.segment.path;
        self.segment.sync()?;
        files
            .rename(&files::temporary_name(path), path)
            .map_err(LogError::io("rename a temporary file to", path))?;
        files.sync_directory(directory).map_err(LogError::io("sync", directory))
    }

    /// Appends bytes without syncing.
    ///
    /// If necessary, the file is first extended with zeros to a multiple of [`PAGE`]. A torn write therefore
    /// leaves zeros in place of the missing bytes, which lets recovery distinguish it from corruption.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let end = self.segment.end + bytes.len() as u64;
        // Round up, so that the file length is a multiple of `PAGE` for any configured step.
        let growth = self.growth.next_multiple_of(PAGE).max(PAGE);
        let length =
            if end > self.segment.length { end.next_multiple_of(growth) } else { self.segment.length };
        while self.segment.length < length {
            let count = (length - self.segment.length).min(ZEROS as u64);
            self.segment.file.write_at(self.segment.length, &ZERO_BYTES[..count as usize])?;
            self.segment.length += count;
        }
        self.segment.file.write_at(self.segment.end, bytes)?;
        self.segment.last_batch = self.segment.end;
        self.segment.end = end;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_sort_like_numbers_and_parse_back() {
        assert!(file_name(9) < file_name(10));
        assert_eq!(parse_file_name(&file_name(42)), Some(42));
        for other in ["log-42.seg", "log-0000000000000042.seg.tmp", "LOCK", "log-000000000000004x.seg"] {
            assert_eq!(parse_file_name(other), None, "{other} is not a segment name");
        }
    }
}
