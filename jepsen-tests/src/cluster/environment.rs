//! The steady conditions of a cluster's network and disks. Unlike faults, they apply from the first start and
//! are never healed.

use std::sync::OnceLock;
use std::time::Duration;

use clap::ValueEnum;

/// The environment variable that selects the [`Profile`] of every cluster in a test process.
pub const PROFILE_VARIABLE: &str = "TEST_PROFILE";

static SELECTED: OnceLock<Option<Profile>> = OnceLock::new();

/// The delay and loss between members, and the speed of their disks. Clients reach every member without delay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    /// The round trip between two members.
    pub round_trip: Duration,
    /// The round trip between [`Environment::FAR_MEMBER`] and the others, if it differs.
    pub far_round_trip: Option<Duration>,
    /// The share of packets that are lost in each direction, per mille.
    pub loss_permille: u32,
    /// The time added to each sync.
    pub sync: Duration,
    /// How long each disk stalls, at a random moment in every 30 seconds.
    pub sync_stall: Duration,
}

impl Environment {
    /// The id of the member that may be further away than the others.
    pub const FAR_MEMBER: u64 = 3;

    /// Returns the round trip between two members.
    pub fn round_trip_between(&self, from: u64, to: u64) -> Duration {
        match self.far_round_trip {
            _ if from == to => Duration::ZERO,
            Some(far) if [from, to].contains(&Environment::FAR_MEMBER) => far,
            _ => self.round_trip,
        }
    }
}

/// A named [`Environment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Profile {
    /// A switch without added delay, and syncs of 1 ms.
    Lan,
    /// Round trips of 2 ms, and syncs of 5 ms with stalls of a second.
    Zones,
    /// Round trips of 70 ms, or 140 ms to member 3, and 1 % loss.
    Regions,
}

impl Profile {
    /// Makes this the profile of all clusters, unless [`Profile::selected`] has already been called.
    pub fn select(self) {
        SELECTED.get_or_init(|| Some(self));
    }

    /// Returns the profile that [`Profile::select`] or [`PROFILE_VARIABLE`] has chosen.
    ///
    /// # Panics
    /// If the variable names no profile.
    pub fn selected() -> Option<Profile> {
        *SELECTED.get_or_init(|| {
            let name = std::env::var(PROFILE_VARIABLE).ok()?;
            Some(Profile::from_str(&name, false).expect("TEST_PROFILE is lan, zones or regions"))
        })
    }

    /// Returns the name used on the command line.
    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    /// Returns the profile's conditions.
    pub fn environment(self) -> Environment {
        let (ms, ideal) = (Duration::from_millis, Environment::default());
        match self {
            Profile::Lan => Environment { sync: ms(1), ..ideal },
            Profile::Zones => Environment { round_trip: ms(2), sync: ms(5), sync_stall: ms(1000), ..ideal },
            Profile::Regions => {
                Environment { round_trip: ms(70), far_round_trip: Some(ms(140)), loss_permille: 10, ..ideal }
            }
        }
    }
}
