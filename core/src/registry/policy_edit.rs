//! The rules for an operator's edit of a policy, which the CLI and the console share.
//!
//! They are stricter than [`Policy::validate`], which must accept whatever programs have stored.

use std::collections::BTreeSet;

use super::policy::Split;
use super::routes::Route;
use super::{Balancing, PointsPerWeight, Policy};

/// Parses a split such as `v1=90, v2=10`. An empty text is no split.
///
/// # Errors
/// What is wrong with the text.
pub fn parse_split(text: &str) -> Result<Vec<Split>, String> {
    let mut split = Vec::<Split>::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (release, weight) = part.split_once('=').unwrap_or((part, ""));
        let version = release.trim().to_owned();
        let Ok(weight) = weight.trim().parse() else {
            return Err(format!("expected RELEASE=WEIGHT,… with whole numbers, not {part:?}"));
        };
        if split.iter().any(|earlier| earlier.version == version) {
            return Err(format!("the release {version:?} is named twice"));
        }
        split.push(Split { version, weight });
    }
    Ok(split)
}

/// Returns the points per weight for an edit that names none. A new ring gets a fixed number, because otherwise a
/// change of one weight would move keys between other instances.
pub fn implied_points(before: &Policy, after: &Policy) -> Option<PointsPerWeight> {
    let is_new_ring = after.balancing == Balancing::RingHash && before.balancing != after.balancing;
    (is_new_ring && after.ring_points_min == 0).then_some(PointsPerWeight::Current)
}

/// The releases of a service's instances, against which new splits and routes are checked.
#[derive(Debug)]
pub struct Releases<'a>(pub BTreeSet<&'a str>);

impl Releases<'_> {
    /// Returns whether a split has an empty release, although every instance has a release.
    pub fn rejects_empty_name(&self, split: &[Split]) -> bool {
        split.iter().any(|part| part.version.is_empty()) && !self.0.contains("")
    }

    /// Explains why a split would send traffic to other instances than it seems to mean.
    pub fn split_problem(&self, split: &[Split]) -> Option<String> {
        // A split may name a release that is about to start, but one that also omits a running release has misspelt that.
        let unknown = split.iter().find(|part| part.weight > 0 && !self.is_running(part))?;
        let omitted = self.0.iter().find(|release| split.iter().all(|part| part.version != **release))?;
        Some(format!(
            "the split names the release {:?}, which has no instances, and takes all traffic from {omitted:?}",
            unknown.version
        ))
    }

    /// Like [`Releases::split_problem`]. A route omits releases on purpose, so only the letter case shows a mistake.
    pub fn route_problem(&self, route: &Route) -> Option<String> {
        route.split.iter().filter(|part| !self.is_running(part)).find_map(|part| {
            let meant = self.0.iter().find(|release| release.eq_ignore_ascii_case(&part.version))?;
            Some(format!("a route names the release {:?}, but the instances have {meant:?}", part.version))
        })
    }

    fn is_running(&self, part: &Split) -> bool {
        self.0.contains(part.version.as_str())
    }
}
