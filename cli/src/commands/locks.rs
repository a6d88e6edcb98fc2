//! `quorate locks`: lists the holders and waiters of locks.

use clap::Args;
use quorate_core::id::SessionId;
use quorate_core::registry::layout;
use quorate_core::tree::path::is_within;
use quorate_proto::v1;
use serde::Serialize;

use super::session::{ClientJson, clients_of};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::Format;
use crate::output::human::{duration, excerpt, line};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// List the locks, elections and semaphores, with their holders and waiters.
///
/// This includes Consul's locks, the recipes of Curator and kazoo, and the elections of Solr and BookKeeper. An
/// election with a single node, as in Kafka and HBase, is not recognized. To break a lock, close its holder's session
/// with `quorate session close`.
#[derive(Args, Debug)]
pub struct LocksArguments {
    /// List only the locks at or below this path. The lock at this path is shown with its whole queue.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
}

#[derive(Debug, Serialize)]
struct LocksJson {
    locks: Vec<LockJson>,
    /// Always 0, because members report every lock or a denial. The field is documented.
    hidden: u32,
}

#[derive(Debug, Serialize)]
struct LockJson {
    path: String,
    kind: String,
    holders: u32,
    waiters: u32,
    /// The holders and then the waiters. It is truncated if shorter than their sum.
    queue: Vec<ContenderJson>,
}

/// Without the right to read the contender's node, its session, token and time are null.
#[derive(Debug, Serialize)]
struct ContenderJson {
    name: String,
    holds: bool,
    session: Option<String>,
    token: Option<u64>,
    /// When it joined the queue.
    since_ms: Option<i64>,
    /// How long it has held the lock, or has waited.
    duration_ms: Option<u64>,
    /// Whether it may have held the lock for longer.
    is_lower_bound: bool,
    data: String,
    #[serde(flatten)]
    client: ClientJson,
}

pub async fn run(arguments: LocksArguments, context: &mut Context) -> Outcome {
    let mut document = LocksJson { locks: Vec::new(), hidden: 0 };
    loop {
        let after = document.locks.last().map(|lock| context.api.path(&lock.path)).unwrap_or_default();
        let request = v1::ListLocksRequest {
            path: context.api.path(&arguments.path),
            after,
            consistency: context.api.consistency(),
        };
        let page = context.api.admin.list_locks(request).await?;
        document.hidden += page.hidden;
        let sessions = page.locks.iter().flat_map(|lock| &lock.queue).map(|contender| contender.session_id);
        let mut clients = clients_of(context, sessions.collect()).await?.into_iter();
        for v1::LockInfo { path, kind, queue, holders, waiters } in page.locks {
            let contender = |(position, contender): (u32, v1::LockContender)| {
                let is_readable = contender.token != 0;
                ContenderJson {
                    holds: position < holders,
                    session: is_readable.then(|| SessionId(contender.session_id).to_string()),
                    token: is_readable.then_some(contender.token),
                    since_ms: is_readable.then_some(contender.since_ms),
                    duration_ms: contender.duration_ms,
                    is_lower_bound: contender.is_lower_bound,
                    data: String::from_utf8_lossy(&contender.data).into(),
                    client: clients.next().unwrap_or_default(),
                    name: contender.name,
                }
            };
            let queue = (0..).zip(queue).map(contender).collect();
            document.locks.push(LockJson {
                path: context.api.chroot.to_client_path(path),
                kind,
                holders,
                waiters,
                queue,
            });
        }
        if !page.more {
            if document.hidden > 0 {
                context.output.note(&format!("locks that you may not read: {}", document.hidden));
            }
            // A service has thousands of these. Scripts still get them.
            if context.output.format == Format::Table && !is_within(&arguments.path, layout::ROOT) {
                let shards =
                    document.locks.extract_if(.., |lock| is_within(&lock.path, layout::ROOT)).count();
                if shards > 0 {
                    context.output.note(&format!(
                        "{shards} locks of shards are left out; see `quorate ring show SERVICE`"
                    ));
                }
            }
            return context.output.show(&document, |style| table(style, &document.locks));
        }
    }
}

fn table(style: &Style, locks: &[LockJson]) -> String {
    if locks.is_empty() {
        return style.dim("no locks");
    }
    let mut table =
        Table::new(&["LOCK", "KIND", "STATE", "FOR", "SESSION", "TOKEN", "CLIENT", "LABEL", "DATA"]);
    let mut notes = String::new();
    for lock in locks {
        for contender in &lock.queue {
            let bound = if contender.is_lower_bound { "≥ " } else { "" };
            let age = contender.duration_ms.map(|age| format!("{bound}{}", duration(age)));
            table.row(vec![
                Cell::text(&lock.path),
                Cell::text(&lock.kind),
                if contender.holds { Cell::text("holds").painted(Style::good) } else { Cell::text("waits") },
                Cell::number(age.unwrap_or_default()),
                Cell::text(contender.session.as_deref().unwrap_or("(not readable)")),
                Cell::number(contender.token.map(|token| token.to_string()).unwrap_or_default()),
                Cell::text(contender.client.name()),
                Cell::text(contender.client.label.as_deref().unwrap_or("-")),
                Cell::text(excerpt(contender.data.as_bytes(), 30)),
            ]);
        }
        let (path, unlisted) =
            (line(&lock.path), ((lock.holders + lock.waiters) as usize).saturating_sub(lock.queue.len()));
        match (lock.holders, unlisted) {
            (0, _) => notes += &format!("{path} has too many children to scan\n"),
            (_, 1..) => {
                notes += &format!(
                    "{path} has {unlisted} more holders or waiters; name the lock to see up to 5,000\n"
                )
            }
            _ => {}
        }
    }
    format!(
        "{}{notes}{}",
        table.render(style),
        style.dim("To break a lock, run: quorate session close SESSION")
    )
}
