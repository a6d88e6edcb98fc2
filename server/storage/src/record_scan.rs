//! Finds all damaged ranges of a run or a snapshot file. Their ordinary readers stop at the first.

use std::io;
use std::ops::Range;
use std::path::Path;

use quorate_core::record::file::{self as record_file, CHUNK_HEADER, HEADER, Kind, PieceKind};

use crate::files::{File, Window};
use crate::{checkpoint, snapshot_store};

/// Returns the kind of record file that `path` names, if any.
pub fn kind_of(path: &Path) -> Option<Kind> {
    let name = path.to_string_lossy();
    let kinds = [(checkpoint::RUN_ENDING, Kind::Run), (snapshot_store::ENDING, Kind::Snapshot)];
    kinds.into_iter().find(|(ending, _)| name.ends_with(ending)).map(|(_, kind)| kind)
}

/// Returns the ranges that belong to no intact header, chunk or footer. The last one is empty if the file has been cut
/// off between two chunks.
pub fn damaged_ranges(file: &dyn File, kind: Kind) -> io::Result<Vec<Range<u64>>> {
    let length = file.length()?;
    let mut window = Window::new(file, length);
    let header_length = HEADER + record_file::meta_length(window.bytes(0, HEADER)?).unwrap_or(0);
    let has_header = record_file::decode_header(window.bytes(0, header_length)?, kind).is_ok();
    let mut intact_end = if has_header { header_length as u64 } else { 0 };
    let mut offset = intact_end;
    let mut last_piece = None;
    let mut ranges = Vec::new();
    while offset < length {
        let piece_length = record_file::possible_piece_length(window.bytes(offset, CHUNK_HEADER)?, offset);
        let piece = window.bytes(offset, piece_length.unwrap_or(0))?;
        let Some(found) = record_file::check_piece(piece) else {
            offset += 1;
            continue;
        };
        if intact_end < offset {
            ranges.push(intact_end..offset);
        }
        offset += piece.len() as u64;
        intact_end = offset;
        last_piece = Some(found);
    }
    if intact_end < length || last_piece != Some(PieceKind::Footer) {
        ranges.push(intact_end..length);
    }
    Ok(ranges)
}
