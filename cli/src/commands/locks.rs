//! `quorate locks`: lists the holders and waiters of locks.

use clap::Args;
use quorate_core::id::SessionId;
use quorate_proto::v1;
use serde::Serialize;

use super::session::{ClientJson, clients_of};
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::{duration, excerpt, line, now_ms};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// List the locks, elections and semaphores, with their holders and waiters.
///
/// This includes the locks of ZooKeeper's and Consul's clients. To break a lock, close its holder's session with
/// `quorate session close`.
#[derive(Args, Debug)]
pub struct LocksArguments {
    /// List only the locks at or below this path.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
}

#[derive(Debug, Serialize)]
struct LocksJson {
    locks: Vec<LockJson>,
    /// The number of locks that the caller may not read.
    hidden: u32,
}

#[derive(Debug, Serialize)]
struct LockJson {
    path: String,
    kind: String,
    holders: u32,
    waiters: u32,
    /// The holders and then the waiters, up to 20.
    queue: Vec<ContenderJson>,
}

/// Without the right to read the contender's node, its session, token and time are null.
#[derive(Debug, Serialize)]
struct ContenderJson {
    name: String,
    holds: bool,
    session: Option<String>,
    token: Option<u64>,
    since_ms: Option<i64>,
    data: String,
    #[serde(flatten)]
    client: ClientJson,
}

pub async fn run(arguments: LocksArguments, context: &mut Context) -> Outcome {
    let mut document = LocksJson { locks: Vec::new(), hidden: 0 };
    loop {
        let after = document.locks.last().map(|lock| lock.path.clone()).unwrap_or_default();
        let request = v1::ListLocksRequest {
            path: arguments.path.clone(),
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
                    data: String::from_utf8_lossy(&contender.data).into(),
                    client: clients.next().unwrap_or_default(),
                    name: contender.name,
                }
            };
            let queue = (0..).zip(queue).map(contender).collect();
            document.locks.push(LockJson { path, kind, holders, waiters, queue });
        }
        if !page.more {
            return context.output.show(&document, |style| match (document.hidden, &document.locks[..]) {
                (0, locks) => table(style, locks),
                (hidden, []) => format!("locks that you may not read: {hidden}"),
                (hidden, locks) => format!("{}\nlocks that you may not read: {hidden}", table(style, locks)),
            });
        }
    }
}

fn table(style: &Style, locks: &[LockJson]) -> String {
    if locks.is_empty() {
        return style.dim("no locks");
    }
    let mut table = Table::new(&["LOCK", "KIND", "STATE", "FOR", "SESSION", "TOKEN", "CLIENT", "DATA"]);
    let mut notes = String::new();
    for lock in locks {
        for contender in &lock.queue {
            let age = contender
                .since_ms
                .map(|since| duration(now_ms().saturating_sub(since).try_into().unwrap_or(0)));
            table.row(vec![
                Cell::text(&lock.path),
                Cell::text(&lock.kind),
                if contender.holds { Cell::text("holds").painted(Style::good) } else { Cell::text("waits") },
                Cell::number(age.unwrap_or_default()),
                Cell::text(contender.session.as_deref().unwrap_or("(not readable)")),
                Cell::number(contender.token.map(|token| token.to_string()).unwrap_or_default()),
                Cell::text(contender.client.name()),
                Cell::text(excerpt(contender.data.as_bytes(), 30)),
            ]);
        }
        let (path, unlisted) =
            (line(&lock.path), ((lock.holders + lock.waiters) as usize).saturating_sub(lock.queue.len()));
        match (lock.holders, unlisted) {
            (0, _) => notes += &format!("{path} has too many children to scan\n"),
            (_, 1..) => notes += &format!("{path} has {unlisted} more holders or waiters\n"),
            _ => {}
        }
    }
    format!(
        "{}{notes}{}",
        table.render(style),
        style.dim("To break a lock, run: quorate session close SESSION")
    )
}
