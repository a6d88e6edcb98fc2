//! `quorate watch`: prints watch events, one per line.
//!
//! If the stream fails, the command resumes after the last event that it printed. If the cluster's change log
//! no longer contains the events since then, the command prints a "gap" line.

use std::cell::Cell;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use quorate_core::error::ErrorKind;
use quorate_core::id::{Position, Zxid};
use quorate_core::operations::request::WatchKind;
use quorate_core::registry::configuration;
use quorate_core::tree::path::{last_name, parent};
use quorate_proto::v1;
use quorate_proto::v1::watch_response::News;
use serde::Serialize;
use tokio::sync::Semaphore;

use crate::api::stream_failure;
use crate::child;
use crate::context::Context;
use crate::failure::{DENIED, Failure, Outcome};
use crate::job::Signals;
use crate::outage::Outage;
use crate::output::human::excerpt;
use crate::output::json::{DataJson, StatJson};
use crate::output::style::Style;
use crate::values::parse_node_path;

/// How long a watch stream may be silent before it counts as stalled. A healthy member sends a progress
/// message every second.
const STALL_TIMEOUT: Duration = Duration::from_secs(4);

/// Watch a node and print events until Ctrl-C.
///
/// The watch resumes after an outage of any length without losing or repeating events. If events are no
/// longer available, it prints "gap".
#[derive(Args, Debug, Default)]
pub struct WatchArguments {
    /// Path of the node, which does not have to exist yet.
    #[arg(value_parser = parse_node_path, required_unless_present = "command")]
    path: Option<String>,
    /// Also watch all descendants.
    #[arg(short, long)]
    recursive: bool,
    /// Start with the changes after this transaction.
    #[arg(long, value_name = "ZXID")]
    since: Option<u64>,
    /// Stop after this many events. If COMMAND has failed for one of them, exit with its status.
    #[arg(short = 'n', long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Run this command for each event, one at a time, instead of printing the event. It gets the node's data on
    /// standard input, and the variables QUORATE_EVENT, QUORATE_EVENT_PATH and QUORATE_EVENT_ZXID.
    #[arg(last = true)]
    command: Vec<String>,
    /// Whether to suppress children-changed events.
    #[arg(skip)]
    without_children: bool,
    /// Prints only the events of the configuration values at or below this name. An empty name selects all.
    #[arg(skip)]
    values_below: Option<String>,
}

impl WatchArguments {
    /// Returns the arguments for watching the node at `path`, ignoring changes to its children.
    pub fn of(path: String) -> WatchArguments {
        WatchArguments { path: Some(path), without_children: true, ..WatchArguments::default() }
    }

    /// Returns the arguments for watching the configuration values `name` and `name.*`, or all if `name` is empty.
    pub fn of_values_below(name: String) -> WatchArguments {
        let all = WatchArguments::of(configuration::ROOT.into());
        WatchArguments { recursive: true, values_below: Some(name), ..all }
    }
}

/// Returns whether `path` is the node of a configuration value at or below `name`, and not one of its revisions.
fn is_value_below(path: &str, name: &str) -> bool {
    let rest = last_name(path).strip_prefix(name);
    parent(path) == configuration::ROOT
        && rest.is_some_and(|rest| name.is_empty() || rest.is_empty() || rest.starts_with('.'))
}

/// One event in JSON output.
#[derive(Debug, Default, Serialize)]
struct EventJson {
    event: &'static str,
    path: String,
    zxid: u64,
    ordinal: u32,
    #[serde(flatten)]
    data: DataJson,
    /// Whether the data was too large to include in the event, so that the client must read the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    data_not_kept: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
}

/// The command that runs for each event.
struct Handler {
    command: Vec<String>,
    /// Taken while the command runs.
    idle: Semaphore,
    /// The exit code of the last run that has failed.
    failed: Cell<Option<u8>>,
}

pub async fn run(mut arguments: WatchArguments, context: &mut Context) -> Outcome {
    let mut command = std::mem::take(&mut arguments.command);
    let Ok(path) = match arguments.path.take() {
        Some(path) => Ok(path),
        // Before the path, `--` only ends the options.
        None if command.len() == 1 => parse_node_path(&command.remove(0)),
        None => return Err(Failure::usage("the path must come first: quorate watch PATH -- COMMAND")),
    };
    if command.is_empty() {
        return follow(path, arguments, None, context).await;
    }
    let handler = Handler { command, idle: Semaphore::new(1), failed: Cell::new(None) };
    let mut signals = Signals::fatal()?;
    let stopped = async {
        let signal = signals.next().await;
        // The command gets the signal too. If it outlived this process, it could overwrite the work of the next one.
        let _idle = handler.idle.acquire().await;
        Failure::Signalled(signal)
    };
    tokio::select! {
        biased;
        failure = stopped => Err(failure),
        outcome = follow(path, arguments, Some(&handler), context) => {
            outcome?;
            handler.failed.get().map_or(Ok(()), |code| Err(Failure::Silent(code)))
        }
    }
}

async fn follow(
    path: String,
    arguments: WatchArguments,
    handler: Option<&Handler>,
    context: &mut Context,
) -> Outcome {
    let WatchArguments { recursive, since, count, without_children, values_below, .. } = arguments;
    // The watch would silently skip every change up to that transaction. Only a linearizable read knows the latest one.
    if let Some(since) = since
        && context.api.consistency().is_none()
        && let Ok((_, latest)) = super::stat::read_stat(context, &path).await
        && since > latest
    {
        return Err(Failure::usage(format!(
            "--since {since} is after the cluster's latest transaction, {latest}"
        )));
    }
    let kind = if recursive { WatchKind::Recursive } else { WatchKind::Persistent };
    let mut position = since.map(|zxid| Position::after(Zxid(zxid)));
    let mut left = count.unwrap_or(u64::MAX);
    let mut has_started = false;
    // Set when events were lost; holds the position after which they were lost. The "gap" line is printed
    // only once the new watch is registered. A consumer that rereads the nodes on seeing that line then
    // cannot miss a change.
    let mut missed: Option<Option<Position>> = None;
    let mut outage = Outage::default();
    loop {
        let request = v1::WatchRequest {
            path: context.api.path(&path),
            kind: v1::WatchKind::from(kind).into(),
            since: position.map(Into::into),
            with_value: true,
            credentials: context.api.credentials(),
        };
        let (member, mut stream) = match context.api.watch(&request).await {
            Ok(opened) => opened,
            Err(failure) if has_started && failure.is(ErrorKind::WatchGap) => {
                missed = Some(position.take());
                continue;
            }
            Err(failure) if has_started && context.api.may_recover(&failure) => {
                outage.begin(&context.output, &failure);
                outage.pause().await;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        let failure = loop {
            let news = match member.unless_stalled(STALL_TIMEOUT, stream.message()).await {
                Some(Ok(Some(v1::WatchResponse { news: Some(news) }))) => news,
                Some(Ok(Some(v1::WatchResponse { news: None }))) => continue,
                Some(Ok(None)) => break Failure::unavailable("the member closed the watch stream"),
                Some(Err(status)) => break stream_failure(&status, &path),
                None => {
                    break Failure::unavailable(
                        "the watch stream stalled: the member stopped sending progress messages",
                    );
                }
            };
            outage.end(&context.output);
            match news {
                News::Started(reached) => {
                    position = position.max(Some(reached.into()));
                    if let Some(gap_start) = missed.take() {
                        gap(context, &path, gap_start, handler).await?;
                    }
                    if !has_started {
                        context.output.note(&format!("watching {path} (press Ctrl-C to stop)"));
                    }
                    has_started = true;
                }
                News::DeliveredThrough(reached) => position = position.max(Some(reached.into())),
                News::Event(mut event) => {
                    event.path = context.api.chroot.to_client_path(event.path);
                    let reached = event.position.map(Position::from);
                    if reached <= position {
                        continue;
                    }
                    position = reached;
                    if without_children && event.kind() == v1::EventKind::NodeChildrenChanged {
                        continue;
                    }
                    if values_below.as_ref().is_some_and(|name| !is_value_below(&event.path, name)) {
                        continue;
                    }
                    show(context, event, handler).await?;
                    left -= 1;
                    if left == 0 {
                        return Ok(());
                    }
                }
            }
        };
        if has_started && failure.is(ErrorKind::WatchGap) {
            missed = Some(position.take());
        } else if failure.is_unavailable() || has_started && context.api.may_recover(&failure) {
            context.api.admin.abandon(&member);
            outage.begin(&context.output, &failure);
            outage.pause().await;
        } else {
            return Err(failure);
        }
    }
}

async fn gap(
    context: &mut Context,
    path: &str,
    position: Option<Position>,
    handler: Option<&Handler>,
) -> Outcome {
    let Position { zxid, ordinal } = position.unwrap_or_default();
    let line = EventJson { event: "gap", path: path.into(), zxid: zxid.0, ordinal, ..EventJson::default() };
    if let Some(handler) = handler {
        return handle(context, handler, &line, None).await;
    }
    context.output.show(&line, |style| {
        let text = format!("events after transaction {zxid} are no longer available: read the nodes again");
        format!("{:>10}  {}  {text}", zxid.0, style.bad("gap    "))
    })
}

async fn show(context: &mut Context, event: v1::WatchEvent, handler: Option<&Handler>) -> Outcome {
    let (name, colour): (&str, fn(&Style, &str) -> String) = match event.kind() {
        v1::EventKind::NodeCreated => ("created", Style::good),
        v1::EventKind::NodeDeleted => ("deleted", Style::bad),
        v1::EventKind::NodeDataChanged => ("changed", Style::warn),
        v1::EventKind::NodeChildrenChanged => ("children", Style::dim),
        v1::EventKind::Unspecified => ("unknown", Style::dim),
    };
    // Deleted and children-changed events carry no value.
    let has_value = matches!(event.kind(), v1::EventKind::NodeCreated | v1::EventKind::NodeDataChanged);
    let is_kept = !has_value || event.value.as_ref().is_none_or(|value| !value.not_kept);
    let data = event.value.and_then(|value| value.data);
    let position = event.position.map(Position::from).unwrap_or_default();
    let line = EventJson {
        event: name,
        path: event.path,
        zxid: position.zxid.0,
        ordinal: position.ordinal,
        data: DataJson::new(data.as_deref()),
        data_not_kept: !is_kept,
        stat: event.stat.map(|stat| (&quorate_core::tree::znode::Stat::from(stat)).into()),
    };
    if let Some(handler) = handler {
        return handle(context, handler, &line, data).await;
    }
    context.output.show(&line, |style| {
        let value = match (&data, is_kept) {
            (Some(data), _) if !data.is_empty() => format!("  {}", style.dim(&excerpt(data, 60))),
            (_, false) => format!("  {}", style.dim("(data not included; use `quorate get`)")),
            _ => String::new(),
        };
        format!("{:>10}  {}  {}{value}", line.zxid, colour(style, &format!("{name:<8}")), line.path)
    })
}

/// Runs `command` for one event. Its failure does not end the watch.
async fn handle(
    context: &mut Context,
    Handler { command, idle, failed }: &Handler,
    event: &EventJson,
    mut data: Option<Bytes>,
) -> Outcome {
    // Empty input would look like an empty value.
    let mut outage = Outage::default();
    while data.is_none() && event.event != "deleted" {
        match super::get::read(context, &event.path).await {
            // One unreadable node must not hold up the events of all others.
            Err(failure) if failure.is(ErrorKind::NoAuth) => {
                context.output.omit(DENIED, &format!("skipping an event: {failure}"));
                return Ok(());
            }
            Err(failure) if context.api.may_recover(&failure) => outage.begin(&context.output, &failure),
            // The deletion has its own event, unless that was lost in the gap.
            Err(failure) if failure.is(ErrorKind::NoNode) && event.event != "gap" => return Ok(()),
            Err(failure) if failure.is(ErrorKind::NoNode) => break,
            node => {
                data = node?.data;
                break;
            }
        }
        outage.pause().await;
    }
    outage.end(&context.output);
    let variables = [
        ("QUORATE_EVENT", event.event.into()),
        ("QUORATE_EVENT_PATH", event.path.clone()),
        ("QUORATE_EVENT_ZXID", event.zxid.to_string()),
    ];
    let _running = idle.acquire().await;
    let environment = context.child_environment(&variables);
    let outcome =
        child::run_with_input(&context.output, command, &environment, &data.unwrap_or_default()).await?;
    if let Err(failure) = outcome {
        failed.set(Some(failure.exit_code()));
        context.output.log(&format!("{} failed: {failure}", command[0]));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn event_json_is_stable() {
        let line = |data_not_kept| EventJson {
            event: "changed",
            path: "/a".into(),
            zxid: 5,
            ordinal: 1,
            data: DataJson::new(if data_not_kept { None } else { Some(b"x") }),
            data_not_kept,
            stat: None,
        };
        let shape = |line: &EventJson| serde_json::to_string(line).expect("serializes");
        assert_eq!(shape(&line(false)), r#"{"event":"changed","path":"/a","zxid":5,"ordinal":1,"data":"x"}"#);
        assert_eq!(
            shape(&line(true)),
            r#"{"event":"changed","path":"/a","zxid":5,"ordinal":1,"data_not_kept":true}"#
        );
    }
}
