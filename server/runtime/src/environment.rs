//! The wall clock and the random number generator, injected when the server is constructed.
//!
//! Monotonic time and timers come from the async runtime, which the simulator can drive. Network and disk are
//! injected through `quorate_transport::peer::PeerTransport` and the storage traits. Only the server's wiring
//! selects the real implementations.

use std::fmt::Debug;
use std::sync::Arc;

use quorate_core::id::Timestamp;

/// A source of wall-clock time and randomness. `entropy` must be unpredictable to clients.
pub trait EnvironmentSource: Send + Sync + Debug + 'static {
    /// Returns milliseconds since the Unix epoch. Not monotonic.
    fn wall_clock(&self) -> Timestamp;

    /// Returns 16 bytes from a cryptographically secure generator.
    fn entropy(&self) -> [u8; 16];
}

/// A cheaply cloneable handle to an [`EnvironmentSource`].
#[derive(Clone, Debug)]
pub struct Environment(Arc<dyn EnvironmentSource>);

impl Environment {
    /// Uses the operating system's clock and random number generator.
    pub fn system() -> Environment {
        Environment::new(SystemSource)
    }

    /// Uses the given source, such as a simulated one.
    pub fn new(world: impl EnvironmentSource) -> Environment {
        Environment(Arc::new(world))
    }

    /// Returns milliseconds since the Unix epoch. Not monotonic.
    pub fn wall_clock(&self) -> Timestamp {
        self.0.wall_clock()
    }

    /// Returns 16 unpredictable bytes.
    pub fn entropy(&self) -> [u8; 16] {
        self.0.entropy()
    }

    /// Returns an unpredictable `u64`.
    pub fn random_u64(&self) -> u64 {
        let [a, b, c, d, e, f, g, h, ..] = self.0.entropy();
        u64::from_le_bytes([a, b, c, d, e, f, g, h])
    }
}

#[derive(Debug)]
struct SystemSource;

impl EnvironmentSource for SystemSource {
    fn wall_clock(&self) -> Timestamp {
        let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
        Timestamp(since.map_or(0, |since| i64::try_from(since.as_millis()).unwrap_or(i64::MAX)))
    }

    fn entropy(&self) -> [u8; 16] {
        let mut bytes = [0; 16];
        getrandom::fill(&mut bytes).expect("the operating system has a random generator");
        bytes
    }
}
