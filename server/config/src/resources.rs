//! Validates the settings for threads, connections and client memory, and derives their defaults from the machine.

use quorate_runtime::{memory, threads};
use quorate_transport::connection_limit::PER_ADDRESS_DEFAULT;

use super::error::invalid;
use super::{ConfigError, Settings};

/// The largest `worker_threads`.
const WORKERS_MAX: usize = 256;
/// The default of the `client_memory_mb` setting, in bytes, if the machine's memory size is unknown.
const UNKNOWN_CLIENT_MEMORY: usize = 2 << 30;
/// The `client_memory_mb` setting must be at least this many times the maximum request size, `request_bytes`.
/// The margin is needed because one client gets only a fraction of that memory, and must still be able to
/// send the largest request.
const REQUESTS_MIN: usize = 16;
/// By default, a member accepts one client connection per this many bytes of its memory. A busy connection
/// uses up to 150 KiB for buffers and queues. That memory is not counted against `client_memory_mb`.
const MEMORY_PER_CONNECTION: u64 = 256 << 10;
/// The lower bound of the default limit on client connections. It lets even a member with little memory
/// accept thousands of clients, such as those behind one proxy.
const CONNECTIONS_MIN: u64 = 4096;

/// The threads, connections and memory that a member gives to its clients.
#[derive(Clone, Debug)]
pub struct Resources {
    /// The number of threads that serve clients.
    pub worker_threads: usize,
    /// The maximum number of client connections. The limit on open files may lower it.
    pub client_connections: Option<usize>,
    /// The maximum number of client connections from one IP address.
    pub client_connections_per_address: usize,
    /// The memory for the requests, queues and watches of all clients, in bytes.
    pub client_memory_bytes: usize,
}

impl Settings {
    pub(super) fn resources(&self) -> Result<Resources, ConfigError> {
        let worker_threads = self.worker_threads.unwrap_or_else(threads::default_workers);
        if !(1..=WORKERS_MAX).contains(&worker_threads) {
            return Err(invalid("worker_threads", format!("must be from 1 to {WORKERS_MAX}")));
        }
        for (key, limit) in [
            ("client_connections", self.client_connections),
            ("client_connections_per_address", self.client_connections_per_address),
        ] {
            if limit == Some(0) {
                return Err(invalid(key, "must be 1 or greater"));
            }
        }
        // A larger `request_bytes` is rejected later, under its own key.
        let minimum = self.request_bytes.unwrap_or(0).clamp(4 << 20, 64 << 20) * REQUESTS_MIN;
        let client_memory_bytes = match self.client_memory_mb.map(|mb| mb.saturating_mul(1 << 20)) {
            Some(bytes) if bytes < minimum => {
                let reason =
                    format!("must be at least {}, to fit the largest request", minimum.div_ceil(1 << 20));
                return Err(invalid("client_memory_mb", reason));
            }
            Some(bytes) => bytes,
            None => {
                let half = memory::limit().and_then(|bytes| usize::try_from(bytes / 2).ok());
                half.unwrap_or(UNKNOWN_CLIENT_MEMORY).max(minimum)
            }
        };
        Ok(Resources {
            worker_threads,
            client_connections: self.client_connections.or_else(|| memory::limit().map(default_connections)),
            client_connections_per_address: self
                .client_connections_per_address
                .unwrap_or(PER_ADDRESS_DEFAULT),
            client_memory_bytes,
        })
    }
}

fn default_connections(memory_bytes: u64) -> usize {
    usize::try_from((memory_bytes / MEMORY_PER_CONNECTION).max(CONNECTIONS_MIN)).unwrap_or(usize::MAX)
}
