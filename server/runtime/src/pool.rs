//! The server's bounded pool: a limit on connections, bytes or queue slots, in total and for each owner.
//!
//! An owner is a team or a client's address. A reservation without an owner counts only towards the total.

use std::collections::HashMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_core::access::teams::Payer;

/// A limited number of units that clients reserve. The default pool has no limits. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Mutex<Usage>>);

#[derive(Debug)]
struct Usage {
    total_max: usize,
    per_owner_max: usize,
    total: usize,
    by_owner: HashMap<Payer, usize>,
}

/// The limit that a reservation would exceed. Displays as the owner, or as "all clients".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exhausted {
    /// The owner whose share is used up, or `None` if the whole pool is.
    pub owner: Option<Payer>,
    /// The size of that share, or of the pool.
    pub limit: usize,
}

/// Units of a [`Pool`] that one owner holds. Dropping the reservation releases them.
#[derive(Debug)]
pub struct Reservation {
    pool: Pool,
    owner: Option<Payer>,
    units: usize,
}

impl Default for Pool {
    fn default() -> Pool {
        Pool::new(usize::MAX, usize::MAX)
    }
}

impl Pool {
    /// Creates a pool of `total_max` units, of which one owner may hold `per_owner_max`.
    pub fn new(total_max: usize, per_owner_max: usize) -> Pool {
        Pool(Arc::new(Mutex::new(Usage { total_max, per_owner_max, total: 0, by_owner: HashMap::new() })))
    }

    /// Returns the size of the pool.
    pub fn capacity(&self) -> usize {
        self.0.lock().total_max
    }

    /// Changes the size of the pool. Reservations beyond it stay.
    pub fn resize(&self, total_max: usize) {
        self.0.lock().total_max = total_max;
    }

    /// Returns the number of units that `owner` holds.
    pub fn held_by(&self, owner: &Payer) -> usize {
        self.0.lock().by_owner.get(owner).copied().unwrap_or(0)
    }

    /// Returns the number of units of each owner that holds any.
    pub fn holdings(&self) -> Vec<(Payer, usize)> {
        self.0.lock().by_owner.iter().map(|(owner, units)| (owner.clone(), *units)).collect()
    }

    /// Returns an empty reservation for `owner`.
    pub fn reservation(&self, owner: Option<Payer>) -> Reservation {
        Reservation { pool: self.clone(), owner, units: 0 }
    }

    /// Reserves one unit for `owner`.
    pub fn acquire(&self, owner: Option<Payer>) -> Result<Reservation, Exhausted> {
        let mut reservation = self.reservation(owner);
        reservation.add(1).map(|()| reservation)
    }

    /// Checks that `owner` could reserve `units` more.
    pub fn check(&self, owner: Option<&Payer>, units: usize) -> Result<(), Exhausted> {
        self.0.lock().check(owner, units)
    }
}

impl Reservation {
    /// Returns the pool that this reservation is from.
    pub fn pool(&self) -> &Pool {
        &self.pool
    }

    /// Returns the owner.
    pub fn owner(&self) -> Option<&Payer> {
        self.owner.as_ref()
    }

    /// Passes the reservation to another owner, regardless of the limits.
    pub fn transfer(&mut self, owner: Option<Payer>) {
        let units = self.units;
        self.set(0);
        self.owner = owner;
        self.set(units);
    }

    /// Reserves `units` more, or nothing if that would exceed a limit.
    pub fn add(&mut self, units: usize) -> Result<(), Exhausted> {
        let mut usage = self.pool.0.lock();
        usage.check(self.owner.as_ref(), units)?;
        usage.replace(self.owner.as_ref(), 0, units);
        self.units += units;
        Ok(())
    }

    /// Sets the size of the reservation, regardless of the limits.
    pub fn set(&mut self, units: usize) {
        if units != self.units {
            self.pool.0.lock().replace(self.owner.as_ref(), self.units, units);
            self.units = units;
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(0);
    }
}

impl Usage {
    fn check(&self, owner: Option<&Payer>, units: usize) -> Result<(), Exhausted> {
        let held = owner.map(|owner| self.by_owner.get(owner).copied().unwrap_or(0));
        if held.is_some_and(|held| held.saturating_add(units) > self.per_owner_max) {
            Err(Exhausted { owner: owner.cloned(), limit: self.per_owner_max })
        } else if self.total.saturating_add(units)
            > owner.map_or(self.total_max, |owner| owner.total_limit(self.total_max))
        {
            Err(Exhausted { owner: None, limit: self.total_max })
        } else {
            Ok(())
        }
    }

    fn replace(&mut self, owner: Option<&Payer>, before: usize, after: usize) {
        self.total = self.total - before + after;
        if let Some(owner) = owner {
            let held = self.by_owner.entry(owner.clone()).or_default();
            *held = *held - before + after;
            if *held == 0 {
                self.by_owner.remove(owner);
            }
        }
    }
}

impl fmt::Display for Exhausted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.owner {
            Some(owner) => owner.fmt(f),
            None => f.write_str("all clients"),
        }
    }
}
