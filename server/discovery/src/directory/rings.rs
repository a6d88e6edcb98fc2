//! Builds the services' hash rings, within the budgets of the teams that own them.

use quorate_core::access::teams::Resource;
use quorate_core::error::Error;
use quorate_core::registry::Service;
use quorate_core::ring::Ring;
use quorate_runtime::threads::long_work;

use super::Directory;

impl Directory {
    /// Builds a service's consistent hash rings, unless they are already cached. A large ring takes seconds to
    /// build, so the work is run without blocking other async tasks.
    ///
    /// # Errors
    /// `QuotaExceeded` if the service's team has no room for them.
    pub async fn build_rings(&self, service: &Service) -> Result<(), Error> {
        if service.has_built_rings() || !service.has_instances() {
            return Ok(());
        }
        let build = || {
            service.ring();
            service.handing_over(0);
        };
        let access = self.coordinator.authorizer().access();
        let Some(team) = access.teams().owner_of(&service.name().path()) else {
            long_work(build).await;
            return Ok(());
        };
        let local = self.coordinator.local();
        let rings = local.rings().of(team);
        let _building = rings.start_build().await;
        let limit = local.team_limit(team, Resource::RingBytes).unwrap_or(u64::MAX);
        let needed = service.ring_points() * Ring::POINT_BYTES;
        let total = || (rings.bytes_without(&service.cached_rings()) + needed) as u64;
        // Free them early, so that they alone never bring a team near its limit.
        if total() > limit / 2 {
            self.shared.inner.lock().catalog.free_earlier_rings(service.name());
        }
        if total() > limit {
            return Err(Resource::RingBytes.exceeded(team, limit));
        }
        long_work(build).await;
        service.cached_rings().iter().for_each(|ring| rings.add(ring));
        Ok(())
    }
}
