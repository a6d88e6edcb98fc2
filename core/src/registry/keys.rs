//! The options of a policy that concern keys.
//!
//! Like [routes](super::routes), they are stored in a child of the policy's znode.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::names::check_range;
use crate::error::Error;

/// The maximum of [`PointsPerWeight::Fixed`].
pub const POINTS_PER_WEIGHT_MAX: u32 = 1 << 16;

/// How a service's keys are assigned to its instances.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct KeyOptions {
    /// Whether a client may send a key to another instance if its owner fails or is busy. Otherwise only a change
    /// in the registry moves a key.
    pub failover: bool,
    /// How many points on the ring each unit of weight gets. Ignored if the policy has a minimum ring size.
    pub points_per_weight: PointsPerWeight,
    /// What the ring hashes to place an instance.
    #[serde(skip_serializing_if = "RingKey::is_address")]
    pub ring_key: RingKey,
}

/// What a ring hashes to place an instance.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum RingKey {
    /// `address:port`. An instance that returns at another address gets other keys.
    #[default]
    Address,
    /// The instance's id, so that it keeps its keys at any address. SDKs up to 0.6.0 ignore this choice.
    Id,
}

impl RingKey {
    /// Returns the name that the CLI and Kubernetes annotations use.
    pub fn name(self) -> &'static str {
        match self {
            RingKey::Address => "address",
            RingKey::Id => "id",
        }
    }

    /// Returns the choice with this [name](Self::name).
    pub fn from_name(name: &str) -> Option<RingKey> {
        [RingKey::Address, RingKey::Id].into_iter().find(|key| key.name() == name)
    }

    fn is_address(&self) -> bool {
        *self == RingKey::Address
    }
}

/// The number of points on the ring for each unit of an instance's weight.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum PointsPerWeight {
    /// The number follows the average weight. When it changes, about a third of all keys move.
    #[default]
    Automatic,
    /// The leader fixes the automatic number once the ring has an instance and the cluster version is at least 4.
    /// That moves no key.
    Current,
    /// The number is independent of the weights.
    Fixed(u32),
}

impl PointsPerWeight {
    /// Returns the number if it is fixed.
    pub fn fixed(self) -> Option<u32> {
        if let PointsPerWeight::Fixed(points) = self { Some(points) } else { None }
    }
}

impl KeyOptions {
    /// Sets [`KeyOptions::failover`].
    pub fn with_failover(self, failover: bool) -> KeyOptions {
        KeyOptions { failover, ..self }
    }

    /// Sets [`KeyOptions::points_per_weight`].
    pub fn with_points_per_weight(self, points_per_weight: PointsPerWeight) -> KeyOptions {
        KeyOptions { points_per_weight, ..self }
    }

    /// Sets [`KeyOptions::ring_key`].
    pub fn with_ring_key(self, ring_key: RingKey) -> KeyOptions {
        KeyOptions { ring_key, ..self }
    }

    /// Checks that the options are within their limits.
    ///
    /// # Errors
    /// `BadArguments`, naming the field and the limit.
    pub fn validate(&self) -> Result<(), Error> {
        let points = self.points_per_weight.fixed().unwrap_or(1);
        check_range("policy.keys.points_per_weight", points.into(), 1, POINTS_PER_WEIGHT_MAX.into())
    }

    /// Encodes the options as znode data. Returns `None` for the defaults, which need no znode.
    pub fn encode(&self) -> Option<Bytes> {
        (*self != KeyOptions::default()).then(|| crate::codec::attributes::to_json(self).into())
    }

    /// Reads a znode's data. Invalid data counts as the defaults.
    pub fn decode(bytes: &[u8]) -> KeyOptions {
        serde_json::from_slice(bytes)
            .ok()
            .filter(|keys: &KeyOptions| keys.validate().is_ok())
            .unwrap_or_default()
    }
}
