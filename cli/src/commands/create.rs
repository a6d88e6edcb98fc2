//! `quorate create`: creates a node of any kind.

use std::io::IsTerminal;
use std::time::Duration;

use clap::Args;
use quorate_core::access::acl::AclEntry;
use quorate_core::tree::znode::{CreateMode, Stat};
use quorate_proto::convert::values::{acl_to_wire, create_mode_to_wire};
use quorate_proto::v1;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::stat;
use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::{Failure, NOT_FOUND, Outcome};
use crate::output::json::{DataJson, NodeJson};
use crate::values::{AclArgument, DataArgument, ValueArguments, parse_duration};

/// Create a node. Without DATA, its data is null.
///
/// An ephemeral node exists as long as its session. The command keeps the session open until Ctrl-C, or in
/// `quorate shell` until the shell exits.
#[derive(Args, Debug)]
pub struct CreateArguments {
    /// Path of the node. For a sequential node, the prefix of its name.
    path: String,
    #[command(flatten)]
    data: ValueArguments,
    /// Create an ephemeral node, which is deleted when its session ends.
    #[arg(short, long, conflicts_with_all = ["container", "ttl"])]
    ephemeral: bool,
    /// Create a sequential node, whose name ends in the parent's ten-digit counter.
    #[arg(short, long, conflicts_with = "container")]
    sequential: bool,
    /// Create a container node, which is deleted some time after its last child is deleted.
    #[arg(short, long, conflicts_with = "ttl")]
    container: bool,
    /// Delete the node once it has no children and is unchanged for this long, such as 30s, 5m or 1h.
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    ttl: Option<Duration>,
    /// Create missing parents as empty persistent nodes with an open ACL.
    #[arg(short, long)]
    parents: bool,
    /// Add an ACL entry, SCHEME:ID:PERMISSIONS, for example world:anyone:r. The default ACL grants all
    /// permissions to everyone.
    #[arg(long, value_name = "ENTRY")]
    acl: Vec<AclArgument>,
}

/// Converts the command-line flags that select the kind of node into a `CreateMode`. clap has already
/// rejected conflicting combinations.
pub fn mode(ephemeral: bool, sequential: bool, container: bool, ttl: Option<Duration>) -> CreateMode {
    let ttl_ms = ttl.map(|ttl| i64::try_from(ttl.as_millis()).unwrap_or(i64::MAX));
    match (ephemeral, sequential, container, ttl_ms) {
        (_, _, true, _) => CreateMode::Container,
        (_, true, _, Some(ttl_ms)) => CreateMode::TtlSequential { ttl_ms },
        (_, false, _, Some(ttl_ms)) => CreateMode::Ttl { ttl_ms },
        (true, true, ..) => CreateMode::EphemeralSequential,
        (true, false, ..) => CreateMode::Ephemeral,
        (false, true, ..) => CreateMode::PersistentSequential,
        (false, false, ..) => CreateMode::Persistent,
    }
}

pub async fn run(arguments: CreateArguments, context: &mut Context) -> Outcome {
    let CreateArguments { path, data, ephemeral, sequential, container, ttl, parents, acl } = arguments;
    if sequential && path == "/" && context.api.path("/") != "/" {
        return Err(Failure::usage(
            "a sequential node directly below a chroot needs a prefix, such as /job-",
        ));
    }
    let data = data.given().map(DataArgument::read).transpose()?;
    if data.is_none() && !context.is_shell && has_piped_input() {
        return Err(Failure::usage("standard input has data, which the node would not get").with_hint(
            format!("to store it, write `create {path} -`; for a node without data, add </dev/null"),
        ));
    }
    let mode = mode(ephemeral, sequential, container, ttl);
    let acl = if acl.is_empty() { AclEntry::open() } else { AclArgument::join(acl) };
    if mode.is_ephemeral() {
        return create_ephemeral(context, path, data, mode, acl, parents).await;
    }
    let mut created = create(context, &path, data.clone(), mode, acl.clone()).await;
    if parents && created.as_ref().is_err_and(|failure| failure.exit_code() == NOT_FOUND) {
        create_parents(context, &path).await?;
        created = create(context, &path, data.clone(), mode, acl).await;
    }
    let (path, stat, zxid) = created.map_err(|failure| match failure {
        Failure::Message { kind: "no_node", hint: None, .. } => {
            failure.with_hint("the parent does not exist; use `create -p` to create missing parents")
        }
        failure => failure,
    })?;
    show(context, path, &stat, zxid)
}

fn has_piped_input() -> bool {
    let stdin = std::io::stdin();
    let mut input = [PollFd::new(&stdin, PollFlags::IN)];
    // The command before the pipe may be starting too.
    let timeout = Timespec { tv_sec: 0, tv_nsec: 20_000_000 };
    // A file that is partly read is the shell's own: a script, or the list of a loop.
    let is_partly_read = rustix::fs::tell(&stdin).is_ok_and(|position| position > 0);
    !stdin.is_terminal()
        && !is_partly_read
        && poll(&mut input, Some(&timeout)).is_ok()
        && rustix::io::ioctl_fionread(&stdin).is_ok_and(|bytes| bytes > 0)
}

/// Creates a node without a session.
pub(super) async fn create(
    context: &mut Context,
    path: &str,
    data: Option<bytes::Bytes>,
    mode: CreateMode,
    acl: Vec<AclEntry>,
) -> Outcome<(String, Stat, u64)> {
    let (mode, ttl_ms) = create_mode_to_wire(mode);
    let request = v1::CreateRequest {
        path: context.api.path(path),
        data,
        acl: acl_to_wire(acl),
        mode: mode.into(),
        ttl_ms,
        request_id: context.api.request_id().await?,
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(path, Call::IdempotentWrite, ZnodesClient::create, &request).await?;
    context.api.observe_zxid(response.zxid);
    let stat = response.stat.map(Stat::from).unwrap_or_default();
    Ok((context.api.chroot.to_client_path(response.path), stat, response.zxid))
}

/// Creates the missing ancestors of `path`, including the chroot.
pub(super) async fn create_parents(context: &mut Context, path: &str) -> Outcome {
    let chroot = std::mem::take(&mut context.api.chroot);
    let outcome = create_ancestors(context, &chroot.to_server_path(path)).await;
    context.api.chroot = chroot;
    outcome
}

async fn create_ancestors(context: &mut Context, path: &str) -> Outcome {
    let ends = path.match_indices('/').map(|(at, _)| at).filter(|at| *at > 0);
    let mut forbidden = None;
    for parent in ends.map(|end| &path[..end]) {
        match create(context, parent, None, CreateMode::Persistent, AclEntry::open()).await {
            Ok(_) | Err(Failure::Message { kind: "node_exists", .. }) => forbidden = None,
            // Creating a node under a read-only parent fails with `no_auth` even if the node already exists.
            // Remember the error, and report it only if the node turns out to be missing.
            Err(failure @ Failure::Message { kind: "no_auth", .. }) => forbidden = Some((parent, failure)),
            Err(failure @ Failure::Message { kind: "no_node", .. }) => {
                return Err(forbidden.map_or(failure, |(_, forbidden)| forbidden));
            }
            Err(failure) => return Err(failure),
        }
    }
    match forbidden {
        Some((parent, failure)) if matches!(stat::read_stat(context, parent).await, Ok((None, _))) => {
            Err(failure)
        }
        _ => Ok(()),
    }
}

async fn create_ephemeral(
    context: &mut Context,
    path: String,
    data: Option<bytes::Bytes>,
    mode: CreateMode,
    acl: Vec<AclEntry>,
    parents: bool,
) -> Outcome {
    if parents {
        create_parents(context, &path).await?;
    }
    let client = context
        .session()
        .await?
        .chroot(&context.api.path("/"))
        .map_err(|error| Failure::from_client(&error, &path))?;
    let call = match data {
        Some(data) => client.create(&path, data),
        None => client.create(&path, "").without_data(),
    };
    let call = call.mode(mode).acl(acl);
    let created = call.await.map_err(|error| Failure::from_client(&error, &path))?;
    let zxid = created.stat.czxid.0;
    context.api.observe_zxid(zxid);
    show(context, created.path.clone(), &created.stat, zxid)?;
    if context.is_shell {
        context.output.note("The ephemeral node exists until this shell exits.");
        return Ok(());
    }
    let session = client.session_id();
    context.output.note(&format!("Keeping the ephemeral node in session {session} until Ctrl-C."));
    tokio::select! {
        error = client.ended() => Err(Failure::from_client(&error, &created.path)
            .with_hint(format!("the ephemeral node {} is deleted because its session ended", created.path))),
        signal = crate::child::stop_signal() => signal,
    }
}

fn show(context: &Context, path: String, stat: &Stat, zxid: u64) -> Outcome {
    let document = NodeJson { path, zxid, data: DataJson::default(), stat: Some(stat.into()) };
    context.output.show(&document, |_| document.path.clone())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flags_select_every_create_mode() {
        let ttl = Some(Duration::from_secs(30));
        assert_eq!(mode(false, false, false, None), CreateMode::Persistent);
        assert_eq!(mode(false, true, false, None), CreateMode::PersistentSequential);
        assert_eq!(mode(true, false, false, None), CreateMode::Ephemeral);
        assert_eq!(mode(true, true, false, None), CreateMode::EphemeralSequential);
        assert_eq!(mode(false, false, true, None), CreateMode::Container);
        assert_eq!(mode(false, false, false, ttl), CreateMode::Ttl { ttl_ms: 30_000 });
        assert_eq!(mode(false, true, false, ttl), CreateMode::TtlSequential { ttl_ms: 30_000 });
    }
}
