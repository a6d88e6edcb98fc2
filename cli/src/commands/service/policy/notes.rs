//! The notes on how clients treat a policy, and the choice of those that a change prints.

use quorate_core::registry::ownership::{GRPC_FAILOVER, GRPC_SPLIT};
use quorate_core::registry::{RingKey, ServiceName};
use quorate_core::text::escape;
use quorate_proto::v1;

use super::support::{self, ENVOY, GRPC};
use super::{Current, PolicyArguments};
use crate::commands::ring;
use crate::commands::xds::clients;
use crate::context::Context;
use crate::output::Output;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Note {
    /// The only kind of client that the note concerns.
    client: Option<&'static str>,
    pub text: String,
    is_warning: bool,
}

impl Note {
    fn new(client: Option<&'static str>, text: impl Into<String>) -> Note {
        Note { client, text: text.into(), is_warning: false }
    }

    fn of_warning(warning: &v1::OwnershipWarning) -> Note {
        Note { client: None, text: warning.message.clone(), is_warning: true }
    }

    fn print(&self, output: &Output) {
        if self.is_warning { output.warn(&self.text) } else { output.note(&self.text) }
    }
}

pub(super) fn of_policy(Current { policy, routes, keys, identity, .. }: &Current) -> Vec<Note> {
    let has_identity = identity.is_some();
    let not_applied = support::not_applied(policy, routes, has_identity);
    let mut notes: Vec<Note> =
        support::describe(&not_applied).map(|(client, text)| Note::new(Some(client), text)).collect();
    if policy.balancing.is_keyed() && !keys.failover {
        notes.push(Note::new(
            None,
            "ejection and retries on other instances are off; --key-failover true turns them on",
        ));
        notes.push(Note::new(Some(GRPC), GRPC_FAILOVER));
    }
    let is_split = policy.split.len() > 1 || routes.iter().any(|route| route.split.len() > 1);
    if policy.balancing.is_keyed() && is_split {
        notes.push(Note::new(Some(GRPC), GRPC_SPLIT));
    }
    if has_identity {
        let text = "a gRPC channel without xDS credentials connects in plaintext; instances must require TLS themselves";
        notes.push(Note::new(None, text));
    }
    notes
}

/// Prints the notes that a change has added, or all notes if the arguments ask for that.
pub(super) async fn print_after_change(
    context: &mut Context,
    arguments: &PolicyArguments,
    old: &Current,
    stored: &Current,
) {
    let mut notes = of_policy(stored);
    notes.extend(stored.warnings.iter().map(Note::of_warning));
    if arguments.all_notes {
        return notes.iter().for_each(|note| note.print(&context.output));
    }
    let mut earlier = of_policy(old);
    earlier.extend(old.warnings.iter().map(Note::of_warning));
    notes.retain(|note| !earlier.contains(note));
    print_relevant(context, notes).await;
}

/// Says how many keys a change of the ring's key moves, and which clients will not follow it. A caller may have the right
/// to change the policy, but not to find that out.
pub(super) async fn warn_of_ring_key(context: &mut Context, service: &ServiceName, ring_key: RingKey) {
    let moved = ring::percent_moved(context, service, ring_key).await;
    let share = moved.map_or("most".into(), |percent| format!("about {percent} %"));
    context.output.warn(&format!("this change moves {share} of the keys to other instances"));
    if ring_key != RingKey::Id {
        return;
    }
    let listed = clients::list(context).await;
    let output = &context.output;
    for client in listed.iter().flat_map(|listed| &listed.clients) {
        if client.services_without_id_hashing.contains(&service.to_string()) {
            let name = format!("{} ({})", escape(&client.node), escape(&client.program));
            output.warn(&format!("the xDS client {name} hashes addresses, and will name other owners"));
        }
    }
    if !listed.is_ok_and(|listed| listed.silent.is_empty()) {
        output
            .note("cannot list all xDS clients; `quorate xds clients` warns of those that name other owners");
    }
}

/// Prints the notes that concern all clients, or a kind that is connected.
async fn print_relevant(context: &mut Context, notes: Vec<Note>) {
    let mut connected = Vec::new();
    if notes.iter().any(|note| matches!(note.client, Some(ENVOY | GRPC))) {
        connected = match clients::list(context).await {
            Ok(listed) if listed.silent.is_empty() => {
                listed.clients.iter().map(|client| if client.is_envoy() { ENVOY } else { GRPC }).collect()
            }
            // Either kind may be connected.
            _ => vec![ENVOY, GRPC],
        };
    }
    let relevant = notes.iter().filter(|note| note.client.is_none_or(|client| connected.contains(&client)));
    relevant.for_each(|note| note.print(&context.output));
}
