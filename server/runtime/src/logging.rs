//! Sets up logs: text on a terminal, or JSON lines. `RUST_LOG` selects what is logged, for example
//! `info,openraft=warn`.

use std::io::IsTerminal;

use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Layer, Registry};

use crate::log_escape::{EscapedFields, EscapedJson};
use crate::log_queue::LogQueue;

/// An additional tracing layer, such as the trace exporter.
pub type ExtraLayer = Box<dyn Layer<Registry> + Send + Sync>;

/// Installs the global logger. Later calls have no effect.
pub fn install(as_json: bool, default_filter: &str) {
    install_with(None, None, as_json, default_filter);
}

/// Like [`install`], with an optional extra layer to which the log filter does not apply. Lines go to
/// `queue` if there is one, and otherwise directly to standard error.
pub fn install_with(extra: Option<ExtraLayer>, queue: Option<LogQueue>, as_json: bool, default_filter: &str) {
    let chosen = std::env::var("RUST_LOG").ok().filter(|text| !text.trim().is_empty());
    let filter = match chosen.as_deref().map(parse) {
        Some(Ok(filter)) => with_server_crates(filter),
        Some(Err(error)) => {
            eprintln!(
                "ignoring invalid RUST_LOG: {error}; expected levels and targets, such as info,openraft=warn"
            );
            parse(default_filter).unwrap_or_default()
        }
        None => parse(default_filter).unwrap_or_default(),
    };
    let writer = match queue {
        Some(queue) => BoxMakeWriter::new(move || queue.clone()),
        None => BoxMakeWriter::new(std::io::stderr),
    };
    let lines = tracing_subscriber::fmt::layer().with_writer(writer);
    // After a layer's own filter has rejected one of openraft's `enabled!` checks, it also drops the thread's next
    // event. A global filter disables those checks for good, but would hide spans from the extra layer.
    let global_filter = extra.is_none().then(|| filter.clone());
    let registry = tracing_subscriber::registry().with(extra).with(global_filter);
    let installed = match as_json {
        true => registry.with(lines.json().map_writer(EscapedJson).with_filter(filter)).try_init(),
        false => {
            let lines = lines.with_ansi(std::io::stderr().is_terminal()).fmt_fields(EscapedFields);
            registry.with(lines.with_filter(filter)).try_init()
        }
    };
    if installed.is_err() {
        tracing::debug!("a logger is already installed");
    }
}

/// Parses a log filter such as `info,openraft=warn`.
///
/// Rejects a misspelt level such as `inof`. The parser of `Targets` would accept `inof` as a target name, and
/// the filter would then match nothing.
fn parse(text: &str) -> Result<Targets, String> {
    let filter = text.parse::<Targets>().map_err(|error| error.to_string())?;
    let is_target = text.contains([',', '=', ':']) || text.starts_with("quorate") || text == "openraft";
    match filter.default_level() {
        None if !is_target => Err(format!("{text:?} is not a log level")),
        _ => Ok(filter),
    }
}

/// Makes a log level that is set for the target `quorate_server` apply to all `quorate_*` crates.
fn with_server_crates(filter: Targets) -> Targets {
    let level = filter.iter().find(|(target, _)| *target == "quorate_server").map(|(_, level)| level);
    filter.with_targets(level.map(|level| ("quorate_", level)))
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn a_misspelt_level_is_rejected() {
        assert!(parse("warning").is_err() && parse("verbose").is_err());
        for valid in ["warn", "DEBUG", "off", "quorate_consensus", "openraft", "h2=trace", "info,hyper"] {
            assert!(parse(valid).is_ok(), "{valid}");
        }
    }

    #[test]
    fn the_server_target_selects_all_its_crates() {
        let filter =
            with_server_crates("warn,quorate_server=debug,quorate_storage=info".parse().expect("valid"));
        assert!(filter.would_enable("quorate_consensus::proposer", &Level::DEBUG));
        assert!(!filter.would_enable("quorate_storage::log_store", &Level::DEBUG));
        assert!(!filter.would_enable("openraft", &Level::INFO));
    }
}
