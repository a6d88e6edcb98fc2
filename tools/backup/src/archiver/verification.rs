//! Checks the checksums of stored files. Encrypted files pass, because their checksums need the private key.

use std::io::{BufRead, BufReader};
use std::time::Duration;

use quorate_core::record::file::{FOOTER, PieceKind, check_piece};
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::load::load_segment;
use crate::objects::Object;
use crate::store::{Store, StoredObject};
use crate::summarizer::Summarizer;
use crate::{Report, Result};

/// The operator is told of a verification that takes longer than this.
const SLOW_VERIFICATION: Duration = Duration::from_secs(10);

/// Returns the first damaged one of `files`.
///
/// Downloads cost money, so in a bucket this checks only snapshots. Of those it reads only the end if the job
/// `is_brief`, because such a job may run every few minutes.
pub async fn find_damage(
    store: &Store,
    files: Vec<StoredObject>,
    is_brief: bool,
    report: &dyn Report,
) -> Option<Object> {
    for file in files {
        let verdict = match store.is_directory() {
            false if !file.object.is_snapshot() => continue,
            false if is_brief => is_truncated(store, &file).await,
            _ => is_damaged(store, &file, report).await,
        };
        if verdict.unwrap_or(false) {
            return Some(file.object);
        }
    }
    None
}

/// Returns whether a file fails its checksums, and warns if that is slow or impossible to find out.
pub async fn is_damaged(store: &Store, file: &StoredObject, report: &dyn Report) -> Result<bool> {
    let warn = |reason: &str| {
        report.warn(&format!("it is unknown whether {} is intact: {reason}", file.object.name()));
    };
    let mut verification = std::pin::pin!(fails_checksums(store, file));
    let result = match timeout(SLOW_VERIFICATION, &mut verification).await {
        Ok(result) => result,
        Err(_) => {
            warn("it is still being read");
            verification.await
        }
    };
    result.inspect_err(|failure| warn(&failure.to_string()))
}

async fn fails_checksums(store: &Store, stored: &StoredObject) -> Result<bool> {
    // The log stream shares this thread.
    yield_now().await;
    if store.label(stored).await?.is_some() {
        return Ok(false);
    }
    if !stored.object.is_snapshot() {
        return Ok(load_segment(store, &stored.object).await?.is_err());
    }
    let mut summarizer = Summarizer::default();
    if let Ok(file) = store.fetch(&stored.object).await? {
        let mut reader = BufReader::with_capacity(1 << 20, file);
        while let Ok(part @ [_, ..]) = reader.fill_buf() {
            summarizer.push(part);
            let length = part.len();
            reader.consume(length);
            yield_now().await;
        }
    }
    Ok(summarizer.finish().is_err())
}

async fn is_truncated(store: &Store, file: &StoredObject) -> Result<bool> {
    let Some(offset) = file.bytes.checked_sub(FOOTER as u64) else { return Ok(true) };
    let end = store.read_range(&file.object, offset..file.bytes).await?;
    let lacks_footer = !end.is_empty() && check_piece(&end) != Some(PieceKind::Footer);
    Ok(lacks_footer && store.label(file).await?.is_none())
}
