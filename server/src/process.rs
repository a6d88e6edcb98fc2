//! `quorated serve`: the process around one member, with its runtime, logs, signals and resource limits.

use std::path::PathBuf;
use std::time::Duration;

use quorate_runtime::environment::Environment;
use quorate_runtime::logging;
use quorate_runtime::traces::Traces;
use quorate_transport::security::AdminAccess;
use tokio::sync::oneshot;

use crate::config::Settings;
use crate::error::ServerError;
use crate::server::serve;
use crate::zoo_cfg;

/// How long the process waits for blocking threads at exit. A DNS lookup can outlast any stop timeout.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);

/// Runs one member until SIGTERM or SIGINT.
pub fn run(
    config_path: Option<PathBuf>,
    zoo_cfg_path: Option<PathBuf>,
    settings: Settings,
) -> Result<(), ServerError> {
    let (settings, ignored) = match (config_path, zoo_cfg_path) {
        (Some(path), _) => (settings.or(Settings::read(&path)?), Vec::new()),
        (None, Some(path)) => zoo_cfg::read(&path, settings)?,
        (None, None) => (settings, Vec::new()),
    };
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ServerError::Runtime)?;
    // What sends traces runs on it.
    let entered = runtime.enter();
    let traces =
        settings.otlp_endpoint.as_deref().map(Traces::start).transpose().map_err(ServerError::Traces)?;
    let (traces, gathering) = traces.unzip();
    let filter = format!("info,{}", quorate_consensus::LOG_FILTER);
    logging::install_with(gathering, settings.log_json.unwrap_or(false), &filter);
    for line in ignored {
        tracing::warn!("zoo.cfg: {line}");
    }
    let config = settings.into_config()?;
    if config.admin_access == AdminAccess::Anyone {
        tracing::warn!(
            "every client may change the members and read all data: admin_access = \"roles\" ends that"
        );
    }
    drop(entered);
    let outcome = runtime.block_on(async {
        let (ready, _) = oneshot::channel();
        let outcome = serve(config, Environment::system(), stop_signal(), ready).await;
        if let Some(traces) = traces {
            traces.end().await;
        }
        outcome
    });
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    outcome
}

/// Resolves at SIGTERM or SIGINT, counted from the call: one that comes while a member loads is not lost.
///
/// # Panics
/// Outside a runtime.
pub fn stop_signal() -> impl Future<Output = ()> {
    use tokio::signal::unix::{SignalKind, signal};
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        match signals {
            (Ok(mut terminate), Ok(mut interrupt)) => {
                tokio::select! {
                    _ = terminate.recv() => tracing::info!("SIGTERM: stopping"),
                    _ = interrupt.recv() => tracing::info!("SIGINT: stopping"),
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::error!(%error, "signals cannot be heard; kill -9 is the only way to stop this member");
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Allows this process as many open files as the system lets it have: each client is one.
pub fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, "the limit of open files stays");
    }
}
