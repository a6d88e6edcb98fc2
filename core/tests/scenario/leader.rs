//! Script commands for the leader's internal operations, such as session expiry, and for inspecting the
//! state.

use quorate_core::access::acl::Identity;
use quorate_core::cluster::Boot;
use quorate_core::cluster::settings::Setting;
use quorate_core::id::{AttachEpoch, MemberId};
use quorate_core::operations::command::{CloseReason, Operation, Origin, Silence};
use quorate_core::state::Expirable;

use super::show::Detail;
use super::words::Words;
use super::world::{World, outcome};

impl World {
    /// Runs a script command that applies one of the leader's internal operations:
    ///
    /// - `leader expire-session s1` expires a session;
    /// - `leader silence s1 ms=500` records how long a session has been silent, and `leader silences` lists that;
    /// - `leader expire /a` expires a TTL or container node;
    /// - `leader set name=value` changes a setting;
    /// - `leader publish text` stores `text` as the member list in `/zookeeper/config`;
    /// - `leader mark` applies the no-op that makes all members hash their state for comparison;
    /// - `leader upgrade version=2 cluster=7` raises the cluster version;
    /// - `leader started member=1 number=3` records a member's boot counter.
    pub fn leader(&mut self, words: &mut Words) {
        let operation = match words.next().as_str() {
            "expire-session" => {
                let client =
                    self.clients.get(&words.next()).expect("expire-session needs the name of a client");
                let epoch = words.number("epoch").map_or(client.epoch, AttachEpoch);
                Operation::CloseSession { session: client.session, reason: CloseReason::Expired { epoch } }
            }
            "silence" => {
                let client = self.clients.get(&words.next()).expect("silence needs the name of a client");
                Operation::RecordSilence(vec![Silence {
                    session: client.session,
                    epoch: words.number("epoch").map_or(client.epoch, AttachEpoch),
                    silent_ms: words.number("ms").expect("`leader silence` requires an ms=N argument"),
                }])
            }
            "silences" => {
                let silences: Vec<u32> = self.state.sessions().map(|session| session.silent_ms).collect();
                return self.print("leader", format!("silent for {silences:?} ms"));
            }
            "expire" => {
                let path = words.next();
                let scanned = self
                    .scanned
                    .get(&path)
                    .unwrap_or_else(|| panic!("run `scan {path}` before expiring the node"));
                let (czxid, mzxid, pzxid) = (scanned.czxid, scanned.mzxid, scanned.pzxid);
                Operation::ExpireNode { path, czxid, mzxid, pzxid }
            }
            "set" => Operation::Set(setting(words)),
            "publish" => Operation::PublishConfig { text: words.next().into() },
            "mark" => Operation::DigestMark,
            "upgrade" => Operation::Upgrade {
                cluster_version: words
                    .number("version")
                    .expect("`leader upgrade` requires a version=N argument"),
                release: "test".into(),
                cluster: words.number("cluster").expect("`leader upgrade` requires a cluster=N argument"),
            },
            "started" => Operation::Started {
                member: MemberId(
                    words.number("member").expect("`leader started` requires a member=N argument"),
                ),
                start: Boot {
                    number: words.number("number").expect("`leader started` requires a number=N argument"),
                    mark: 5,
                },
            },
            verb => panic!("unknown leader command: {verb}"),
        };
        let applied = self.apply(Origin::Internal, Vec::<Identity>::new(), operation);
        self.print("leader", outcome(&applied.outcome, Detail::Short));
        self.close_ended_session(applied.ended_session);
    }

    /// Runs the script command `scan`, which records the czxid, mzxid and pzxid of a TTL or container node. A
    /// later `leader expire` command deletes the node only if these are unchanged.
    pub fn scan(&mut self, path: &str) {
        let node = self.state.expirable_nodes().find(|node| node.path == path);
        let node = node.unwrap_or_else(|| panic!("{path} is neither a TTL nor a container node"));
        self.scanned.insert(path.to_owned(), node);
    }

    /// Parses `close-session s1 [wrong-password] [by-operator]` into an operation.
    pub fn close_operation(&self, words: &mut Words) -> Operation {
        let client = self.clients.get(&words.next()).expect("close-session needs the name of a client");
        let reason = match (words.flag("by-operator"), words.flag("wrong-password")) {
            (true, _) => CloseReason::ByOperator,
            (false, true) => CloseReason::ByPassword([9; 16]),
            (false, false) => CloseReason::ByPassword(client.password),
        };
        Operation::CloseSession { session: client.session, reason }
    }

    /// Runs `expirable`: prints the TTL and container nodes, sorted by path.
    pub fn show_expirable(&mut self) {
        let mut nodes: Vec<_> = self.state.expirable_nodes().collect();
        nodes.sort_by(|one, other| one.path.cmp(&other.path));
        for node in nodes {
            let kind = match node.kind {
                Expirable::Lock => "lock".into(),
                Expirable::Ttl { ttl_ms } => format!("ttl={ttl_ms}"),
                Expirable::Container { ever_used: true } => "container used".into(),
                Expirable::Container { ever_used: false } => "container never-used".into(),
            };
            let children = if node.childless { " childless" } else { "" };
            self.print("expirable", format!("{} {kind}{children}", node.path));
        }
    }

    /// Runs `cluster`: prints the cluster version, the cluster id and each member's boot counter.
    pub fn show_cluster(&mut self) {
        let record = self.state.cluster();
        let boots: Vec<String> =
            record.boots.iter().map(|(member, start)| format!("{member}:{}", start.number)).collect();
        let text = format!("version={} id={} boots={}", record.cluster_version, record.id, boots.join(","));
        self.print("cluster", text);
    }

    /// Runs `state`: prints the zxid and the size statistics of the state.
    pub fn show_counts(&mut self) {
        let counts = self.state.counts();
        let (znodes, bytes, sessions) = (counts.znodes, counts.data_bytes, counts.sessions);
        let (ephemerals, changes, requests) = (counts.ephemerals, counts.changes, counts.request_ids);
        let zxid = self.state.zxid();
        self.print(
            "state",
            format!(
                "zxid={zxid} znodes={znodes} data={bytes} sessions={sessions} ephemerals={ephemerals} \
                 changes={changes} request-ids={requests}"
            ),
        );
    }

    /// Runs `watches`: prints the number of watches, watched paths and watching connections.
    pub fn show_watches(&mut self) {
        let counts = self.watches.counts();
        let (watches, paths, watchers) = (counts.watches, counts.paths, counts.watchers);
        self.print("watches", format!("{watches} on {paths} paths by {watchers} connections"));
    }
}

/// Parses a setting such as `change-log-bytes=1000`.
pub fn setting(words: &mut Words) -> Setting {
    let mut choices = [
        words.number("cluster-version").map(Setting::RulesVersion),
        words.number("change-log-bytes").map(Setting::ChangeLogBytes),
        words.number("change-value-bytes").map(Setting::ChangeValueBytes),
        words.number("request-table-bytes").map(Setting::RequestTableBytes),
        words.number("request-window-ms").map(Setting::RequestWindowMs),
        words.option("enforce-quota").map(|text| Setting::EnforceQuota(text == "yes")),
    ];
    choices.iter_mut().find_map(Option::take).expect("expected a known setting as name=value")
}
