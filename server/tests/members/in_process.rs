//! A member on the test's own runtime, which is configured through [`Settings`] instead of flags.

use quorate_config::Settings;
use quorate_runtime::environment::Environment;
use quorate_server::server::serve;
use tempfile::TempDir;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::support::WAIT_TIMEOUT;

/// An `initial_cluster` that never bootstraps, because nothing listens at member 2's address.
pub const WITH_ABSENT_PEER: &str = "1=127.0.0.1:1/127.0.0.1:1,2=127.0.0.1:2/127.0.0.1:2";

/// Member 1, which stops when it is dropped.
pub struct InProcess {
    /// Its data is in the subdirectory `data`.
    pub directory: TempDir,
    stop: oneshot::Sender<()>,
    ready: oneshot::Receiver<()>,
    running: JoinHandle<()>,
}

impl InProcess {
    /// Starts a member, and waits until it serves clients.
    pub async fn start(settings: Settings) -> InProcess {
        let mut member = InProcess::spawn(settings);
        timeout(WAIT_TIMEOUT, &mut member.ready)
            .await
            .expect("no timeout")
            .expect("the member becomes ready");
        member
    }

    /// Starts a member. A port that `settings` does not name is chosen by the kernel.
    pub fn spawn(mut settings: Settings) -> InProcess {
        let directory = tempfile::tempdir().expect("a temporary directory");
        settings.member_id = Some(1);
        settings.data_dir = Some(directory.path().join("data"));
        settings.disk_reserve_mb.get_or_insert(1);
        for address in [&mut settings.client_listen, &mut settings.peer_listen, &mut settings.http_listen] {
            address.get_or_insert_with(|| "127.0.0.1:0".into());
        }
        let config = settings.into_config().expect("valid settings");
        let (report_ready, ready) = oneshot::channel();
        let (stop, stopped) = oneshot::channel();
        let running = tokio::spawn(async move {
            let stopped = async { drop(stopped.await) };
            let outcome = serve(config, Environment::system(), stopped, report_ready).await;
            outcome.expect("the member runs without error");
        });
        InProcess { directory, stop, ready, running }
    }

    /// Shuts the member down, as SIGTERM does.
    pub async fn stop(self) {
        drop(self.stop);
        self.running.await.expect("the member shuts down cleanly");
    }
}

/// Returns a value for a setting such as `client_listen`.
pub fn listen(port: u16) -> Option<String> {
    Some(format!("127.0.0.1:{port}"))
}
