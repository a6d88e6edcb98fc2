//! Checks that all members hold the same data at the end of a run, by comparing digests (hashes) of their
//! replicated state.

use super::{Anomaly, Checker, Verdict};
use crate::history::{History, Kind, Operation};

/// Checks the last digest comparison in a history.
#[derive(Clone, Copy, Debug)]
pub struct Digest {
    /// How many members must have reported a digest.
    pub members: u32,
}

impl Checker for Digest {
    fn name(&self) -> &'static str {
        "digest"
    }

    fn check(&self, history: &History) -> Verdict {
        let last =
            history.entries.iter().enumerate().rev().find_map(|(index, entry)| match entry.operation {
                Operation::Digest { agree: Some(agree), members: Some(members) }
                    if entry.kind == Kind::Ok =>
                {
                    Some((index, agree, members))
                }
                _ => None,
            });
        match last {
            None => Verdict::Unknown { reason: "the history contains no digest comparison".into() },
            Some((index, false, _)) => {
                let what = "the members' digests differ at the same log index";
                Verdict::Invalid { anomalies: vec![Anomaly::new(what, [index])] }
            }
            Some((_, true, members)) if members < self.members => Verdict::Unknown {
                reason: format!("only {members} of {} members reported a digest", self.members),
            },
            Some((_, true, members)) => Verdict::Valid { summary: format!("{members} members agree") },
        }
    }
}
