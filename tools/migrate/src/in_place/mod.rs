//! The move in place: members start on the directories of a stopped ensemble, and one imports its files.
//!
//! 1. Each voter [inspects](Source::inspect) its own files.
//! 2. The voters exchange the results, and each [chooses](choose) the same [`Plan`].
//! 3. Each records the plan and [locks ZooKeeper out](Directory::take_over). Only then do they bootstrap.
//! 4. The chosen member [imports](Loaded::import). The others wait until that [is complete](is_complete).
//!
//! Every later command reads the host's [`Phase`] and the [`MemberRecord`] through [`Host`].
//!
//! The server runs the exchange. docs/internals/decisions/0029-move-in-place.md gives the reasons.

pub(crate) mod directory;
pub(crate) mod disk;
mod host;
pub mod member_dir;
mod phase;
mod plan;
mod record;

use quorate_core::access::acl::{self, Permissions};
use quorate_core::access::roles::is_admin_only;
use quorate_core::cluster::version::NEWEST_VERSION;
use quorate_core::operations::bulk::{EPOCH_GAP, NodeKind};
use quorate_core::state::State;
use quorate_core::tree::path::is_within;
use quorate_proto::v1::DescribeBulkResponse;

pub use self::directory::{Directory, MEMBER_DIR, Marker, RETIRED_ID_FILE, Stage};
pub use self::disk::{rename, set_aside, sync_directory};
pub use self::host::Host;
pub use self::phase::{Command, Phase, Verdict};
pub use self::plan::{Condition, Plan, choose};
pub use self::record::{CopiedFile, Destination, MemberRecord};
pub use crate::files::History;
use crate::finding::Tally;
use crate::import::complete;
use crate::loader::{BulkApi, Loader, check_sizes};
use crate::replica::{Replica, epoch_of};
use crate::target::{Target, list_rejections};
use crate::tree::Entry;
use crate::{Error, Finding, RECORD_PATH, Report, Result, Summary, differences};

/// The approximate size of a stored node without its path and data.
const NODE_BYTES: usize = 64;

/// A ZooKeeper server's files, with the keys of its zoo.cfg that give them their meaning.
#[derive(Clone, Debug, Default)]
pub struct Source {
    pub directory: Directory,
    /// `enforceQuota`.
    pub enforces_quota: bool,
    /// `digest.enabled=false`.
    pub ignores_digest: bool,
    /// `emulate353TTLNodes`.
    pub has_legacy_ttls: bool,
    /// Whether quorums are formed from weighted groups.
    pub is_hierarchical: bool,
}

/// The verified contents of a server's files.
#[derive(Debug)]
pub struct Loaded {
    replica: Replica,
    enforces_quota: bool,
}

impl Source {
    /// Reads and verifies all data, and checks it against a member's `limits`. Returns it if it is intact.
    ///
    /// # Errors
    /// Fails if a directory cannot be listed, so that nothing is known about the files.
    pub fn inspect(
        &self,
        limits: &DescribeBulkResponse,
        report: &dyn Report,
    ) -> Result<(Condition, Option<Loaded>)> {
        let files = self.directory.files()?;
        let load = || -> Result<_> {
            let (mut replica, logged) = files.load_as_follower(report).map_err(|error| {
                error.with_hint("make the files readable, restore them, or delete a last log of only zeros")
            })?;
            replica.tree.has_legacy_ttls = self.has_legacy_ttls;
            if !self.ignores_digest {
                let hint = "if ZooKeeper reports the mismatch too, set digest.enabled=false in zoo.cfg";
                replica.check_digest().map_err(|error| error.with_hint(hint))?;
            }
            let rejected =
                list_rejections(replica.tree.entries().filter_map(|entry| rejection(entry, limits)));
            Ok((replica, logged, files.accepted_epoch()?, rejected.err().map(Finding::from)))
        };
        let (condition, loaded) = match load() {
            Ok((replica, logged, accepted_epoch, rejected)) => (
                Condition::Intact { history: files.history_to(logged), logged, accepted_epoch, rejected },
                Some(Loaded { replica, enforces_quota: self.enforces_quota }),
            ),
            Err(error) => (Condition::Damaged { history: files.history(), problem: error.into() }, None),
        };
        Ok(if condition.history() == History::default() {
            (Condition::Empty, None)
        } else {
            (condition, loaded)
        })
    }
}

/// Returns why a new cluster cannot store a node. The services and configuration in `/quorate` are welcome,
/// since the way back writes them.
fn rejection(entry: Entry<'_>, limits: &DescribeBulkResponse) -> Option<String> {
    if is_admin_only(entry.path) || is_within(entry.path, RECORD_PATH) {
        return Some(format!("{}: Quorate reserves this path", entry.path));
    }
    let node = entry.image();
    check_sizes(limits, &node).and_then(|()| node.validate(NEWEST_VERSION)).err().map(|error| error.detail)
}

impl Loaded {
    /// Estimates the size of the nodes in a member's files.
    pub fn bytes(&self) -> u64 {
        let bytes = |entry: Entry<'_>| {
            NODE_BYTES + entry.path.len() + entry.image().data.map_or(0, |data| data.len())
        };
        self.replica.tree.entries().map(bytes).sum::<usize>() as u64
    }

    /// Lists what clients would notice, on a member that does not authenticate with `missing_schemes`.
    pub fn findings(&self, missing_schemes: &[&str]) -> Vec<Finding> {
        let unmatched = (
            "ACLs name identities that no client can have with these settings",
            "name the JAAS file (sasl) in SERVER_JVMFLAGS, or set secureClientPort (x509)",
        );
        let restarted = ("TTLs start again at the move", "delete nodes that must not live longer");
        let unreadable = (
            "`exists` needs the permission READ, as in ZooKeeper 3.9 but not in older releases such as 3.8.0, so it \
             fails with NoAuth for clients that may not read these nodes",
            "if the ensemble is older, grant READ to the clients that test or watch these nodes, or create paths below them",
        );
        let mut tally = Tally::default();
        for entry in self.replica.tree.entries() {
            if !acl::permits(entry.acl(), Permissions::READ, &[]) {
                tally.add(unreadable, entry.path);
            }
            if matches!(entry.kind, NodeKind::Ttl(_)) {
                tally.add(restarted, entry.path);
            }
            if let Some(acl) = entry.acl().iter().find(|acl| missing_schemes.contains(&&*acl.scheme)) {
                tally.add(unmatched, format_args!("{} ({})", entry.path, acl.scheme));
            }
        }
        [differences::find(&self.replica.tree, self.enforces_quota), tally.into_findings()].concat()
    }

    /// Copies the data into an empty cluster, or resumes that, verifies it, and opens the cluster to clients.
    /// If the move [is repeated](Marker::is_repeated), the sessions cannot resume, and expire after their timeouts.
    ///
    /// # Errors
    /// Fails if the cluster has other data, or a request fails.
    pub async fn import(
        &self,
        cluster: &mut Loader<impl BulkApi>,
        plan: Plan,
        is_repeated: bool,
        report: &dyn Report,
    ) -> Result<Summary, Error> {
        let mut target = Target::begin(cluster, report).await?;
        if is_repeated {
            getrandom::fill(target.unknown_password.insert([0; 16]))
                .map_err(|error| Error::other(format!("cannot generate a random number: {error}")))?;
        }
        target.copy_all(&self.replica.tree).await?;
        complete(target, &self.replica, plan.accepted_epoch, self.enforces_quota, report).await
    }
}

/// Returns whether `state` includes the last transaction of the import, which alone raises the zxid this far.
pub fn is_complete(state: &State, plan: Plan) -> bool {
    epoch_of(state.zxid().0) >= plan.accepted_epoch.saturating_add(EPOCH_GAP)
}
