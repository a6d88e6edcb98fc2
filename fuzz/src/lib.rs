//! Fuzz targets for the parsers of untrusted input. Each is a function that accepts arbitrary bytes.
//!
//! `fuzz/run.sh` runs them under libFuzzer. A target fails if it panics, exceeds the memory limit, or times
//! out.

mod applications;
mod filter;
mod jwt;
mod migrated;
mod security;
mod sent;
mod stored;
mod typed;

/// A fuzz target: one parser, or several small ones that share the same input.
pub struct Target {
    /// The name to pass to `fuzz/run.sh`.
    pub name: &'static str,
    /// Parses arbitrary bytes.
    pub read: fn(&[u8]),
    /// Returns the well-formed inputs of the seed corpus.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All fuzz targets.
pub const TARGETS: [Target; 16] = [
    Target { name: "zookeeper", read: sent::zookeeper, seeds: sent::requests_of_all_kinds },
    Target { name: "dns", read: sent::dns, seeds: sent::dns_queries },
    Target { name: "nodes", read: sent::nodes, seeds: sent::nodes_and_names },
    Target { name: "log", read: stored::log, seeds: stored::log_records },
    Target { name: "commands", read: stored::commands, seeds: || vec![stored::batch().to_vec()] },
    Target { name: "state", read: stored::state, seeds: stored::states },
    Target { name: "pieces", read: stored::pieces, seeds: stored::snapshot_header },
    Target { name: "transaction", read: typed::transaction, seeds: typed::transactions },
    Target { name: "settings", read: typed::settings, seeds: typed::zoo_cfg },
    Target { name: "zk-snapshot", read: migrated::snapshot, seeds: migrated::snapshots },
    Target { name: "zk-log", read: migrated::log, seeds: migrated::logs },
    Target { name: "zk-leader", read: migrated::leader, seeds: migrated::leader_streams },
    Target { name: "zk-security", read: security::credentials, seeds: security::credentials_of_all_kinds },
    Target { name: "jwt", read: jwt::token_or_keys, seeds: jwt::seeds },
    Target { name: "filter", read: filter::expression, seeds: filter::seeds },
    Target { name: "values", read: applications::value, seeds: applications::seeds },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_handles_every_prefix_of_its_seeds() {
        for target in &TARGETS {
            for seed in (target.seeds)() {
                for end in 0..=seed.len() {
                    (target.read)(&seed[..end]);
                }
            }
        }
    }
}
