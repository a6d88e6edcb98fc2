//! Tells systemd how the member does: for `Type=notify`, and for the status line of `systemctl status`.
//!
//! The member is "ready" as soon as its ports are open. If readiness waited for a quorum, systemd would kill and restart the
//! first members of a cluster while the others are still down.

use std::time::Duration;

use sd_notify::{NotifyState, notify};
use tokio::time::sleep;

use quorate_frontends::http::Door;

/// How often the status line is brought up to date.
const LOOK: Duration = Duration::from_secs(2);

/// Reports until the future is dropped. Returns at once if systemd did not start this process.
pub async fn report(door: Door) {
    if std::env::var_os("NOTIFY_SOCKET").is_none() {
        return;
    }
    let mut told = String::new();
    send(&[NotifyState::Ready]);
    loop {
        let status = match door.readiness() {
            Ok(()) => "serves clients".to_owned(),
            Err(reason) => reason,
        };
        if status != told {
            send(&[NotifyState::Status(&status)]);
            told = status;
        }
        sleep(LOOK).await;
    }
}

/// Tells systemd that the member is stopping.
pub fn stopping() {
    send(&[NotifyState::Stopping]);
}

fn send(state: &[NotifyState<'_>]) {
    if let Err(error) = notify(state) {
        tracing::debug!(%error, "systemd cannot be told of this member's state");
    }
}
