//! The conditions on each route: the steady environment, with the current faults added.

use std::collections::HashMap;

use super::{HARNESS, NetworkConditions};
use crate::cluster::Environment;

#[derive(Debug, Default)]
pub(super) struct Routes {
    pub(super) environment: Environment,
    /// The faults, by source and destination host.
    pub(super) faults: HashMap<(u8, u8), NetworkConditions>,
}

impl Routes {
    pub(super) fn conditions(&self, (from, to): (u8, u8)) -> NetworkConditions {
        let mut conditions = self.faults.get(&(from, to)).copied().unwrap_or_default();
        if from != HARNESS && to != HARNESS {
            let round_trip_ms =
                self.environment.round_trip_between(from.into(), to.into()).as_millis() as u64;
            // One direction takes the remainder of an odd round trip.
            let delay_ms = (round_trip_ms + u64::from(from < to)) / 2;
            conditions.delay_ms = (conditions.delay_ms.0 + delay_ms, conditions.delay_ms.1 + delay_ms);
            conditions.loss_permille += self.environment.loss_permille;
        }
        conditions
    }
}
