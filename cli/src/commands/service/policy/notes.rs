//! The notes on how clients treat a policy, and the choice of those that a change prints.

use quorate_core::registry::ownership::{Cause, GRPC_FAILOVER, GRPC_SPLIT};
use quorate_core::registry::routes::Route;
use quorate_core::registry::{KeyOptions, Policy};
use quorate_proto::v1;

use super::support::{self, ENVOY, GRPC};
use crate::commands::xds::clients;
use crate::context::Context;
use crate::output::Output;

const OLDER_SDK: &str = "older SDK";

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

    pub fn fixed_points() -> Note {
        let text = "the points per weight are now fixed, which SDKs up to 0.3.0 ignore; if you use those with unequal \
                    weights, set --points-per-weight auto";
        Note::new(Some(OLDER_SDK), text)
    }

    pub fn of_warning(warning: &v1::OwnershipWarning) -> Note {
        let client = (warning.cause == Cause::OlderReleases.name()).then_some(OLDER_SDK);
        Note { client, text: warning.message.clone(), is_warning: true }
    }

    pub fn print(&self, output: &Output) {
        if self.is_warning { output.warn(&self.text) } else { output.note(&self.text) }
    }
}

pub(super) fn of_policy(
    policy: &Policy,
    routes: &[Route],
    keys: KeyOptions,
    has_identity: bool,
) -> Vec<Note> {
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

/// Prints the notes that concern all clients, or a kind that is connected.
pub(super) async fn print_relevant(context: &mut Context, notes: Vec<Note>) {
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
