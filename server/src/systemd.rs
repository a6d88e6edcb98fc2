//! Reports the member's state to systemd, for `Type=notify` and the status line of `systemctl status`.
//!
//! The member reports `READY=1` as soon as its ports are open. If it waited for a quorum instead, systemd
//! would time out and restart the first members of a cluster while the others are still down.

use std::time::Duration;

use sd_notify::{NotifyState, notify};
use tokio::time::sleep;

use crate::http::HttpFrontend;

/// How often the status line is refreshed.
const STATUS_INTERVAL: Duration = Duration::from_secs(2);

/// Reports readiness, then keeps the status line current until the future is dropped. Returns immediately if
/// systemd did not start this process.
pub async fn report(frontend: HttpFrontend) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut reported = String::new();
    send(&[NotifyState::Ready]);
    loop {
        let status = match frontend.readiness() {
            Ok(()) => "serving clients".to_owned(),
            Err(reason) => reason,
        };
        if status != reported {
            send(&[NotifyState::Status(&status)]);
            reported = status;
        }
        sleep(STATUS_INTERVAL).await;
    }
}

/// Notifies systemd that the member is stopping.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::debug!(%error, "cannot notify systemd of this member's state");
    }
}
