//! The commands that the runner sends, one on each line.

use std::path::PathBuf;
use std::time::Duration;

use clap::Parser;
use serde_json::{Value, json};

use crate::certificates;
use crate::failure::Outcome;
use crate::workloads::operation::Operation;
use crate::workloads::recipes::{self, Recipe};
use crate::workloads::subscribers::{self, Api};
use crate::workloads::{Load, closed_loop, failover, large_writes, restart, tree, watches};

/// A line of input. What a command opens stays open until the input ends.
#[derive(Parser)]
#[command(no_binary_name = true)]
pub enum Command {
    /// Opens sessions at the members in turn, each on its own connection.
    Open { sessions: usize },
    /// Creates the nodes that each session reads and writes.
    Populate,
    /// Changes the size of what the operation `set` writes.
    Value { bytes: usize },
    /// Reads through each session, and so fails if one has expired.
    Ping,
    /// Spreads callers over the sessions, and has each repeat an operation.
    Repeat { operation: Operation, callers: usize, milliseconds: u64 },
    /// Opens further sessions that watch the node of the operation `notify`.
    Watchers { count: usize },
    /// Adds watches that never fire, in as few sessions as possible.
    IdleWatches { count: usize },
    /// Opens watch streams that never fire, without a session.
    IdleStreams { count: usize },
    /// Registers persistent instances for each of the services.
    Services { services: usize, instances: usize },
    /// Subscribes clients to all those services.
    Subscribers { api: Api, count: usize, services: usize },
    /// Creates a large tree, with this many children under each parent.
    Fill { nodes: usize, children: usize },
    /// Keeps this many writes of 1 MB in flight.
    LargeWrites { count: usize },
    /// Opens sessions that can move between members, and keeps writes in flight on them.
    FailoverLoad { sessions: usize },
    /// Waits until one of those sessions gets a new write acknowledged.
    AwaitWrite,
    /// Writes a value to the marker node.
    Mark { value: String },
    /// Waits until the first member, which may still be starting, serves that value.
    AwaitMark { value: String },
    /// Has each contender use a recipe once, and reports the bytes and writes for each.
    Recipe { recipe: Recipe, contenders: usize },
    /// Issues certificates for the members and a client.
    Certificates { directory: PathBuf, members: u64 },
}

impl Command {
    /// Carries out the command, and returns its figures.
    pub async fn run(self, load: &mut Load) -> Outcome<Value> {
        match self {
            Command::Open { sessions } => load.open(sessions).await?,
            Command::Populate => load.populate().await?,
            Command::Value { bytes } => load.value = vec![b'x'; bytes].into(),
            Command::Ping => load.ping().await?,
            Command::Repeat { operation, callers, milliseconds } => {
                return closed_loop::run(load, operation, callers, Duration::from_millis(milliseconds)).await;
            }
            Command::Watchers { count } => watches::open_watchers(load, count).await?,
            Command::IdleWatches { count } => watches::add_idle_watches(load, count).await?,
            Command::IdleStreams { count } => watches::open_idle_streams(load, count).await?,
            Command::Services { services, instances } => {
                subscribers::register_all(&load.target, services, instances).await?;
            }
            Command::Subscribers { api, count, services } => {
                subscribers::open(load, api, count, services).await?;
            }
            Command::Fill { nodes, children } => tree::fill(&load.target, nodes, children).await?,
            Command::LargeWrites { count } => large_writes::start(load, count).await?,
            Command::FailoverLoad { sessions } => failover::start(load, sessions).await?,
            Command::AwaitWrite => failover::await_write(load).await,
            Command::Mark { value } => restart::mark(&load.target, value).await?,
            Command::AwaitMark { value } => restart::await_mark(&load.target, &value).await,
            Command::Recipe { recipe, contenders } => {
                return recipes::measure(&load.target, recipe, contenders).await;
            }
            Command::Certificates { directory, members } => certificates::issue(&directory, members)?,
        }
        Ok(json!({}))
    }
}
