//! Explains to operators why the [selection rule](super::selection) gives an instance no traffic.

use serde::Serialize;

use super::routes::Route;
use super::state::InstanceState;

/// A step of the selection rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Exclusion {
    /// The instance is not usable.
    Health,
    /// It lacks the policy's port.
    Port,
    /// Others are nearer.
    Nearness,
    /// Its source cannot be reached, and others are current.
    Staleness,
    /// The split leaves out its release.
    Split,
    /// The split leaves out its release, but a route sends it the requests that match.
    Routes,
}

/// How one instance fares in the steps of the rule.
#[derive(Clone, Copy, Debug)]
pub struct Candidate {
    /// Whether its status allows requests.
    pub is_usable: bool,
    /// Whether it has the port that the policy names, if the policy names one.
    pub has_port: bool,
    /// Whether it is only a last resort.
    pub is_stale: bool,
    /// Whether the policy gives its release a weight, or has no split.
    pub is_in_split: bool,
    /// Whether a route gives its release a weight.
    pub is_routed: bool,
}

/// Returns whether one of `routes` gives `release` a weight.
pub fn is_routed(routes: &[Route], release: &str) -> bool {
    routes.iter().flat_map(|route| &route.split).any(|part| part.weight > 0 && part.version == release)
}

impl Exclusion {
    /// Returns a function that names the step which excludes an instance, given those that do receive traffic.
    pub fn beside(receivers: &[Candidate]) -> impl Fn(Candidate) -> Exclusion + use<> {
        let uses_stale = receivers.iter().any(|receiver| receiver.is_stale);
        let follows_split = receivers.iter().all(|receiver| receiver.is_in_split);
        move |instance| {
            if !instance.is_usable {
                Exclusion::Health
            } else if !instance.has_port {
                Exclusion::Port
            } else if instance.is_stale && !uses_stale {
                Exclusion::Staleness
            } else if !instance.is_in_split && follows_split {
                if instance.is_routed { Exclusion::Routes } else { Exclusion::Split }
            } else {
                Exclusion::Nearness
            }
        }
    }

    /// Describes the exclusion of an instance that is in `state`.
    pub fn explain(self, state: InstanceState) -> String {
        match self {
            Exclusion::Health => format!("no traffic (health): {state}"),
            Exclusion::Port => "no traffic (port): it lacks the port that the policy names".into(),
            Exclusion::Nearness => {
                "no traffic (nearness): another cluster, priority or zone comes first".into()
            }
            Exclusion::Staleness => "no traffic (staleness): it is only the last resort".into(),
            Exclusion::Split => "no traffic (split): its release has no weight".into(),
            Exclusion::Routes => {
                "only requests that match a route: its release has no weight in the split".into()
            }
        }
    }
}
