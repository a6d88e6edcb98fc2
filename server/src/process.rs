//! `quorated serve`: sets up the runtime, logging, signal handling and resource limits, then runs one member.

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

use futures_util::FutureExt;
use quorate_config::Settings;
use quorate_in_place as in_place;
use quorate_runtime::environment::Environment;
use quorate_runtime::log_queue::LogQueue;
use quorate_runtime::logging;
use quorate_runtime::traces::Traces;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::error::ServerError;
use crate::server::serve;

/// How long the process waits for blocking threads at exit. The wait is bounded because a thread stuck in a
/// DNS lookup could otherwise delay the exit indefinitely.
const EXIT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a graceful shutdown may take. The packaged service and Compose send SIGKILL after 30 s.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(25);

/// The number of entries to preallocate in the process's file descriptor table at startup. If the kernel had
/// to grow the table later, `accept` would stall. A table of this size takes 512 KiB.
const DESCRIPTOR_TABLE_SIZE: u64 = 1 << 16;

/// Runs one member until SIGTERM or SIGINT.
pub fn run(
    config_path: Option<PathBuf>,
    zoo_cfg_path: Option<PathBuf>,
    settings: Settings,
) -> Result<(), ServerError> {
    let (settings, ignored) = in_place::complete_settings(
        settings,
        Settings::from_file(config_path.as_deref())?,
        zoo_cfg_path.as_deref(),
    )?;
    quorate_config::keytab::select(&settings)?;
    let runtime = new_runtime()?;
    // Enter the runtime first, because the trace exporter spawns a task on it.
    let entered = runtime.enter();
    // With a handler, SIGHUP does not end the process, whether or not there are certificates to reload.
    let _hangups = signal(SignalKind::hangup()).map_err(ServerError::Runtime)?;
    let traces =
        settings.otlp_endpoint.as_deref().map(Traces::start).transpose().map_err(ServerError::Traces)?;
    let (traces, trace_layer) = traces.unzip();
    let filter = format!("info,{}", quorate_consensus::LOG_FILTER);
    let log = LogQueue::start(std::io::stderr()).map_err(ServerError::Runtime)?;
    logging::install_with(trace_layer, Some(log.clone()), settings.log_json.unwrap_or(false), &filter);
    for warning in ignored {
        tracing::warn!("{warning}");
    }
    let variables = std::env::vars_os().filter_map(|(name, _)| name.into_string().ok());
    for unknown in quorate_config::unknown_variables(variables) {
        tracing::warn!("ignoring the {unknown}");
    }
    let mut config = in_place::configure(settings).inspect_err(|_| log.drain())?;
    config.tls.reloads_on_hangup = true;
    let late_stop = stop_signal();
    drop(entered);
    let outcome = runtime.block_on(async {
        let (ready, _) = oneshot::channel();
        let stop = stop_signal().map(|()| limit_shutdown(log.clone()));
        let outcome = serve(config, Environment::system(), stop, ready).await;
        if let Some(traces) = traces {
            traces.end().await;
        }
        outcome
    });
    runtime.shutdown_timeout(EXIT_TIMEOUT);
    if let Err(error @ (ServerError::NeedsRestart(_) | ServerError::Removed)) = &outcome {
        tracing::warn!("{error}; restarting");
        log.drain();
        // An operator stops a member right after its removal, and the new program would not learn of that signal.
        if has_arrived(late_stop) {
            log.drain();
            return Ok(());
        }
        let error = restart();
        tracing::error!(%error, "failed to restart");
    }
    log.drain();
    outcome
}

/// Returns whether `signal` has arrived. tokio keeps a signal until some runtime delivers it, which a yield allows.
fn has_arrived(signal: impl Future<Output = ()>) -> bool {
    new_runtime().is_ok_and(|runtime| {
        runtime.block_on(tokio::task::yield_now());
        signal.now_or_never().is_some()
    })
}

/// Creates a runtime that runs its tasks on the calling thread.
pub(crate) fn new_runtime() -> Result<tokio::runtime::Runtime, ServerError> {
    tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(ServerError::Runtime)
}

/// Ends the process after [`SHUTDOWN_TIMEOUT`], which loses no acknowledged write. This takes a thread of its own,
/// because the main thread joins threads that a hung disk can block.
fn limit_shutdown(log: LogQueue) {
    let exit = move || {
        std::thread::sleep(SHUTDOWN_TIMEOUT);
        tracing::error!("the shutdown timed out after {SHUTDOWN_TIMEOUT:?}: check this member's disk");
        log.drain();
        std::process::exit(1);
    };
    if let Err(error) = std::thread::Builder::new().name("shutdown".into()).spawn(exit) {
        tracing::warn!(%error, "cannot limit the duration of the shutdown");
    }
}

/// Runs the command line again under the same process id. Returns only if that fails.
fn restart() -> std::io::Error {
    let mut arguments = std::env::args_os();
    std::process::Command::new(arguments.next().unwrap_or_default()).args(arguments).exec()
}

/// Returns a future that resolves on SIGTERM or SIGINT. The handlers are installed immediately, so a signal
/// that arrives while the member is starting is not lost.
///
/// # Panics
/// Panics if called outside a tokio runtime.
pub fn stop_signal() -> impl Future<Output = ()> {
    let signals = (signal(SignalKind::terminate()), signal(SignalKind::interrupt()));
    async {
        match signals {
            (Ok(mut terminate), Ok(mut interrupt)) => {
                tokio::select! {
                    _ = terminate.recv() => tracing::info!("received SIGTERM: stopping"),
                    _ = interrupt.recv() => tracing::info!("received SIGINT: stopping"),
                }
            }
            (Err(error), _) | (_, Err(error)) => {
                tracing::error!(%error, "cannot install signal handlers; this member cannot shut down gracefully");
                std::future::pending::<()>().await;
            }
        }
    }
}

/// Raises the soft limit on open files to the hard limit, because each client connection uses a file
/// descriptor, and grows the descriptor table. Call this before any thread is started.
pub fn raise_file_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let limit = getrlimit(Resource::Nofile);
    let raised = rustix::process::Rlimit { current: limit.maximum, ..limit };
    if let Err(error) = setrlimit(Resource::Nofile, raised) {
        tracing::debug!(%error, "cannot raise the limit on open files");
    }
    // Linux doubles the table on demand. In a process with several threads, that blocks `accept` and `open` for
    // an RCU grace period of 10 ms or more, and with them the other clients of a worker. The table never shrinks.
    let size = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).min(DESCRIPTOR_TABLE_SIZE);
    if let Err(error) = rustix::io::fcntl_dupfd_cloexec(std::io::stderr(), size as i32 - 1) {
        tracing::debug!(%error, "cannot grow the table of file descriptors");
    }
}
