//! The parsers that read what others wrote, each as a function that takes any bytes.
//!
//! `fuzz/run.sh` gives them input, for as long as it is told. A target fails by a panic, by taking more memory than
//! the input justifies, or by not coming to an end.

mod sent;
mod stored;
mod typed;

/// One parser, or several small ones that get the same input.
pub struct Target {
    /// What `fuzz/run.sh` calls it.
    pub name: &'static str,
    /// Reads any bytes.
    pub read: fn(&[u8]),
    /// Well-formed input to begin with.
    pub seeds: fn() -> Vec<Vec<u8>>,
}

/// All of them.
pub const TARGETS: [Target; 9] = [
    Target { name: "zookeeper", read: sent::zookeeper, seeds: sent::requests_of_all_kinds },
    Target { name: "dns", read: sent::dns, seeds: sent::dns_question },
    Target { name: "nodes", read: sent::nodes, seeds: sent::nodes_and_names },
    Target { name: "log", read: stored::log, seeds: stored::log_records },
    Target { name: "commands", read: stored::commands, seeds: || vec![stored::batch().to_vec()] },
    Target { name: "state", read: stored::state, seeds: stored::states },
    Target { name: "pieces", read: stored::pieces, seeds: stored::snapshot_header },
    Target { name: "transaction", read: typed::transaction, seeds: typed::transactions },
    Target { name: "settings", read: typed::settings, seeds: typed::zoo_cfg },
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_takes_its_seeds_whole_and_cut_short() {
        for target in &TARGETS {
            for seed in (target.seeds)() {
                for end in 0..=seed.len() {
                    (target.read)(&seed[..end]);
                }
            }
        }
    }
}
