//! The network and disk latency that a cluster runs with.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use clap::ValueEnum;

use super::ports::{PEER, PortBlock, RELAY};
use super::relay::Relay;
use super::{MEMBERS, Plan};
use crate::failure::Outcome;

const FSYNC_DELAY: Duration = Duration::from_millis(1);

/// The artificial network and disk latency to add to a cluster. Client connections are never delayed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// Add no latency.
    #[default]
    Loopback,
    /// Add 1 ms to each round trip between members, and 1 ms to each fsync. Requires a C compiler.
    DataCentre,
    /// Add 70 ms to each round trip between members.
    Regions,
}

impl Profile {
    fn round_trip(self) -> Duration {
        Duration::from_millis(match self {
            Profile::Loopback => 0,
            Profile::DataCentre => 1,
            Profile::Regions => 70,
        })
    }

    /// Returns a one-line summary for reports.
    pub fn description(self) -> String {
        let round_trip = self.round_trip();
        match self {
            Profile::Regions => format!("{round_trip:?} added per round trip between members"),
            Profile::Loopback => "no added latency".to_owned(),
            Profile::DataCentre => {
                format!("{round_trip:?} added per round trip between members, {FSYNC_DELAY:?} per fsync")
            }
        }
    }

    /// Returns the address at which the other members connect to the peer port of `member`.
    pub(super) fn peer_address(self, ports: &PortBlock, member: usize) -> String {
        ports.address(member, if self == Profile::Loopback { PEER } else { RELAY })
    }

    /// Adds this profile's latency to a cluster. Returns the relays that delay the traffic to the members' peer ports.
    pub(super) fn apply(self, plans: &mut [Plan], dir: &Path, ports: &PortBlock) -> Outcome<Vec<Relay>> {
        if self == Profile::Loopback {
            return Ok(Vec::new());
        }
        if self == Profile::DataCentre {
            delay_fsync(plans, dir)?;
        }
        let relay = |member| {
            Relay::start(&ports.address(member, RELAY), ports.address(member, PEER), self.round_trip() / 2)
        };
        (0..MEMBERS).map(relay).collect()
    }
}

/// Wraps each member's command in a launcher that delays fsync.
fn delay_fsync(plans: &mut [Plan], dir: &Path) -> Outcome<()> {
    let (source, launcher) = (dir.join("slow_fsync.c"), dir.join("slow-fsync"));
    std::fs::write(&source, include_str!("slow_fsync.c"))?;
    let compiled = Command::new("cc").args(["-pthread", "-o"]).args([&launcher, &source]).output();
    let compiled = compiled.map_err(|error| format!("the data-centre profile requires cc: {error}"))?;
    if !compiled.status.success() {
        let errors = String::from_utf8_lossy(&compiled.stderr);
        return Err(format!("failed to compile the program that delays fsync:\n{errors}").into());
    }
    for plan in plans {
        let program = std::mem::replace(&mut plan.program, launcher.clone());
        plan.arguments.insert(0, FSYNC_DELAY.as_micros().to_string());
        plan.arguments.insert(1, program.display().to_string());
    }
    Ok(())
}
