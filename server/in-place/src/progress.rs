//! Shows the progress of a move in the log, and wherever a starting member says what it waits for.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quorate_migrate::Report;
use quorate_transport::peer::PeerSwitch;

const LOG_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Clone)]
pub struct Progress {
    switch: PeerSwitch,
    /// The last logged status, and its time.
    logged: Arc<Mutex<(String, Instant)>>,
}

impl Progress {
    pub fn new(switch: &PeerSwitch) -> Progress {
        Progress { switch: switch.clone(), logged: Arc::new(Mutex::new((String::new(), Instant::now()))) }
    }

    pub fn show(&self, status: &str) {
        self.switch.set_waits_for(status);
        let mut logged = self.logged.lock();
        if logged.0 != status && logged.1.elapsed() >= LOG_INTERVAL {
            *logged = (status.into(), Instant::now());
            tracing::info!("{status}");
        }
    }
}

impl Report for Progress {
    fn warn(&self, text: &str) {
        tracing::warn!("{text}");
    }

    fn note(&self, text: &str) {
        tracing::info!("{text}");
    }

    fn set_status(&self, text: &str) {
        self.show(&format!("importing ZooKeeper's data: {text}"));
    }
}
