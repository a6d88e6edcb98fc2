//! An in-memory replica of ZooKeeper's state: a [`Tree`] and its last applied zxid. It checks that
//! transactions arrive without gaps, and verifies the tree against ZooKeeper's digests.

use quorate_core::tree::path::CONFIG_PATH;
use serde::{Deserialize, Serialize};

use crate::Error;
use crate::transaction::{Change, Transaction};
use crate::tree::Tree;

/// Returns the epoch of a ZooKeeper zxid.
pub fn epoch_of(zxid: u64) -> u64 {
    zxid >> 32
}

/// Returns whether `zxid` identifies a transaction. A zxid whose counter (the low 32 bits) is 0 only marks
/// the start of an epoch.
pub fn is_transaction(zxid: u64) -> bool {
    zxid as u32 != 0
}

/// A point in an ensemble's history.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    pub zxid: u64,
    /// ZooKeeper's checksum of the tree as of `zxid`. It distinguishes two ensembles that have reached the
    /// same zxid.
    pub digest: u64,
}

/// The result of the latest comparison with a digest that ZooKeeper computed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum DigestCheck {
    /// ZooKeeper provided no digest: it is older than 3.6, or digests are switched off.
    #[default]
    Absent,
    /// The digests were equal.
    Verified,
    /// The digests differed.
    Mismatch,
}

/// ZooKeeper's state after the transaction `zxid`.
#[derive(Debug)]
pub struct Replica {
    pub tree: Tree,
    pub zxid: u64,
    /// The zxid that the replica must reach before its tree is consistent. ZooKeeper writes snapshots while
    /// the tree changes, so the initial snapshot may contain only some effects of the transactions up to this
    /// zxid.
    pub consistent_from: u64,
    pub digest_check: DigestCheck,
    /// The zxid of the last applied transaction that changed the ensemble's membership, or 0 if there is
    /// none.
    pub reconfigured: u64,
    /// The digest stored at the end of the snapshot file, if any, with the zxid at which it was computed.
    snapshot_digest: Option<Position>,
}

impl Replica {
    /// Creates a replica from the snapshot `tree`, which contains every transaction up to `zxid`. The
    /// snapshot may also contain parts of later transactions, up to the zxid `consistent_from`.
    /// `snapshot_digest` is the checksum stored in the snapshot file, if any.
    pub fn new(tree: Tree, zxid: u64, consistent_from: u64, snapshot_digest: Option<Position>) -> Replica {
        let digest_check = match snapshot_digest {
            Some(at) if at.zxid <= zxid && tree.has_digest(at.digest) => DigestCheck::Verified,
            Some(at) if at.zxid == zxid => DigestCheck::Mismatch,
            _ => DigestCheck::Absent,
        };
        Replica { tree, zxid, consistent_from, digest_check, reconfigured: 0, snapshot_digest }
    }

    pub fn position(&self) -> Position {
        Position { zxid: self.zxid, digest: self.tree.digest() }
    }

    /// Applies the next transaction. Ignores one that the snapshot already contains.
    ///
    /// # Errors
    /// Fails if transactions before this one are missing.
    pub fn apply(&mut self, transaction: Transaction) -> Result<(), Error> {
        let Transaction { zxid, time, changes, digest } = transaction;
        if zxid <= self.zxid {
            return Ok(());
        }
        let starts_epoch = epoch_of(zxid) > epoch_of(self.zxid) && zxid as u32 == 1;
        if zxid != self.zxid + 1 && !starts_epoch {
            let last = self.zxid;
            return Err(Error::other(format!(
                "the transactions between {last:#x} and {zxid:#x} are missing"
            )));
        }
        for change in changes {
            if matches!(&change, Change::SetData { path, .. } if path == CONFIG_PATH) {
                self.reconfigured = zxid;
            }
            self.tree.apply(change, zxid, time);
        }
        self.zxid = zxid;
        let of_snapshot = self.snapshot_digest.filter(|at| at.zxid == zxid).map(|at| at.digest);
        if let Some(digest) = digest.or(of_snapshot).filter(|_| zxid >= self.consistent_from) {
            self.digest_check =
                if self.tree.has_digest(digest) { DigestCheck::Verified } else { DigestCheck::Mismatch };
        }
        Ok(())
    }

    /// Fails if the tree did not match the most recent digest (checksum) that ZooKeeper recorded in a
    /// snapshot or a transaction.
    pub fn check_digest(&self) -> Result<(), Error> {
        if self.digest_check != DigestCheck::Mismatch {
            return Ok(());
        }
        let error =
            Error::other(format!("the tree at zxid {:#x} does not match ZooKeeper's digest", self.zxid));
        Err(error.with_hint(
            "a log may be missing, or the files may be from different servers. If ZooKeeper itself reports \
             a digest mismatch, --ignore-digest imports the tree as it is",
        ))
    }
}
