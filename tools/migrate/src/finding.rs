//! What clients would notice after a move, and what the operator can do about it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::Error;

/// The maximum number of examples in one finding.
const EXAMPLES_MAX: usize = 5;

/// One difference between the system that clients leave and the one that they move to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// Whether the move does not start until this is remedied.
    pub blocking: bool,
    pub problem: String,
    pub remedy: String,
}

impl Finding {
    pub fn notice(problem: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { blocking: false, problem: problem.into(), remedy: remedy.into() }
    }

    pub fn blocker(problem: impl Into<String>, remedy: impl Into<String>) -> Finding {
        Finding { blocking: true, ..Finding::notice(problem, remedy) }
    }
}

impl From<Error> for Finding {
    fn from(error: Error) -> Finding {
        let problem = error.to_string();
        Finding::blocker(problem, error.hint.unwrap_or_else(|| "check the file and its permissions".into()))
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}; {}", self.problem, self.remedy)
    }
}

/// A problem that many nodes or sessions can have, and its remedy.
pub(crate) type Problem = (&'static str, &'static str);

/// Counts what has each problem, and keeps the first examples.
#[derive(Default)]
pub(crate) struct Tally(Vec<(Problem, usize, Vec<String>)>);

impl Tally {
    pub fn add(&mut self, problem: Problem, subject: impl fmt::Display) {
        match self.0.iter_mut().find(|(known, ..)| *known == problem) {
            Some((_, count, examples)) => {
                *count += 1;
                examples.extend((*count <= EXAMPLES_MAX).then(|| subject.to_string()));
            }
            None => self.0.push((problem, 1, vec![subject.to_string()])),
        }
    }

    pub fn into_findings(self) -> Vec<Finding> {
        let findings = self.0.into_iter().map(|((problem, remedy), count, mut examples)| {
            examples.extend((count > EXAMPLES_MAX).then(|| format!("and {} more", count - EXAMPLES_MAX)));
            Finding::notice(format!("{problem}: {}", examples.join(", ")), remedy)
        });
        findings.collect()
    }
}
