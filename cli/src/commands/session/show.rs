//! `quorate session show`: describes one session.

use quorate_core::error::ErrorKind;
use quorate_core::id::{SessionId, Timestamp};
use quorate_proto::convert::diagnostics::{LoadJson, SessionJson};
use quorate_proto::v1;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::human::{duration, line, now_ms, size, time};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

pub(super) async fn run(context: &mut Context, id: SessionId) -> Outcome {
    let session = match context.api.admin.get_session(v1::GetSessionRequest { session_id: id.0 }).await {
        Err(error) if error.kind() == ErrorKind::SessionExpired => {
            let hint = "it may have ended long ago; the leader's log has every expiry";
            return Err(Failure::not_found(format!("no such session: {id}")).with_hint(hint));
        }
        response => SessionJson::from(response?),
    };
    context.output.show(&session, |style| table(style, id, &session))
}

fn table(style: &Style, id: SessionId, session: &SessionJson) -> String {
    let mut facts = vec![
        ("session", id.to_string()),
        ("client", session.address.clone()),
        ("label", session.label.clone().unwrap_or_default()),
        ("identities", session.identities.join(" ")),
        ("team", session.team.clone().unwrap_or_default()),
    ];
    if let Some((reason, ended_ms)) = session.end_reason.clone().zip(session.ended_ms) {
        facts.extend([("ended", time(Timestamp(ended_ms), now_ms())), ("reason", reason)]);
    } else {
        let connection = if session.connected { "" } else { " (not connected)" };
        facts.extend([
            ("member", format!("{}{connection}", session.member)),
            ("timeout", duration(session.timeout_ms.into())),
            ("heartbeat", session.idle_ms.map(|idle| format!("{} ago", duration(idle))).unwrap_or_default()),
            ("per second", session.load.as_ref().map(rates).unwrap_or_default()),
            ("watches", session.watches.to_string()),
            ("ephemerals", session.ephemerals.to_string()),
        ]);
    }
    let known = facts.into_iter().filter(|(_, value)| !value.is_empty());
    let mut text =
        Table::facts(style, &known.map(|(name, value)| (name, Cell::text(value))).collect::<Vec<_>>());
    text.extend(session.nodes.iter().map(|path| format!("  {}\n", line(path))));
    if session.more {
        text += &style.dim(&format!("the list is truncated; for all nodes, run: quorate find --owner {id}"));
    }
    text
}

fn rates(LoadJson { reads, writes, events, bytes, .. }: &LoadJson) -> String {
    format!("{reads} reads, {writes} writes, {events} events, {}", size(*bytes))
}
