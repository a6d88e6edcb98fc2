//! `quorate find`: lists the descendants of a node that match all given conditions.

use std::time::Duration;

use bytesize::ByteSize;
use clap::{Args, ValueEnum};
use futures_util::TryStreamExt;
use quorate_core::id::SessionId;
use quorate_core::operations::bulk::NodeKind;
use quorate_core::tree::path::last_name;
use quorate_core::tree::znode::Stat;
use quorate_decode::{BYTES_MAX, Condition, Field, Gap, Json, Query, Searched};
use quorate_migrate::mirror::Connection;
use regex_lite::Regex;
use serde::Serialize;

use crate::context::Context;
use crate::decoding::{DecodedJson, Decoding, DecodingArguments};
use crate::failure::{Failure, OTHER, Outcome};
use crate::output::human::{line, now_ms};
use crate::output::json::DataJson;
use crate::output::listing::Listing;
use crate::ranking::{Order, Ranking, RankingArguments};
use crate::values::{parse_duration, parse_node_path, parse_session_id};
use crate::walk::Walk;

/// The number of undecodable values that are named. Further ones are counted.
const WARNINGS_MAX: u64 = 20;
/// The number of characters that `--data` prints of a value.
const DATA_WIDTH: usize = 1000;

/// Find the descendants of a node that match all given conditions.
///
/// Values are also searched decoded as by `quorate get`, and names percent-decoded, except by --name. JSON output has
/// one line for each node. Subtrees that you may not read, and values that cannot be decoded, are reported on standard
/// error, and make the exit code 6 or 1.
#[derive(Args, Debug)]
pub struct FindArguments {
    /// Path of the subtree's root.
    #[arg(default_value = "/", value_parser = parse_node_path)]
    path: String,
    /// The whole stored name matches this pattern, in which * is any text and ? any character.
    #[arg(long, value_name = "PATTERN")]
    name: Option<String>,
    /// A part of the stored or the decoded name matches this regular expression.
    #[arg(long, value_name = "REGEX")]
    name_regex: Option<Regex>,
    /// The data contains this text.
    #[arg(long, value_name = "TEXT")]
    value: Option<String>,
    /// A part of the data matches this regular expression. Start it with (?i) to ignore case.
    #[arg(long, value_name = "REGEX")]
    value_regex: Option<Regex>,
    /// The name or the data contains this text.
    #[arg(long, value_name = "TEXT")]
    contains: Option<String>,
    /// A field of JSON or protobuf exists (FIELD), has a value (FIELD=VALUE), or has another (FIELD!=VALUE). May be
    /// repeated.
    #[arg(long = "where", value_name = "CONDITION")]
    conditions: Vec<Condition>,
    /// The data was last set longer ago than this, such as 30d.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    older: Option<Duration>,
    /// The data was set within this time.
    #[arg(long, value_name = "AGE", value_parser = parse_duration)]
    newer: Option<Duration>,
    /// The node is of this kind. Only an admin can distinguish containers and TTL nodes from persistent ones.
    #[arg(long)]
    kind: Option<Kind>,
    /// The node is an ephemeral node of this session.
    #[arg(long, value_name = "SESSION", value_parser = parse_session_id)]
    owner: Option<SessionId>,
    /// The data has more bytes than this, such as 100, 64KiB or 1MiB.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    larger: Option<u64>,
    /// The data has fewer bytes than this.
    #[arg(long, value_name = "SIZE", value_parser = parse_size)]
    smaller: Option<u64>,
    /// Print the beginning of each node's data after a tab. JSON output includes all of it.
    #[arg(long)]
    data: bool,
    /// Print this field of JSON or protobuf after a tab, and omit the nodes that lack it.
    #[arg(long, value_name = "FIELD", conflicts_with = "data")]
    field: Option<Field>,
    #[command(flatten)]
    ranking: RankingArguments,
    #[command(flatten)]
    decoding: DecodingArguments,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    Persistent,
    Ephemeral,
    Container,
    Ttl,
}

struct Candidate<'a> {
    path: &'a str,
    stat: Stat,
    kind: NodeKind,
    data: Option<&'a [u8]>,
}

#[derive(Serialize)]
struct MatchJson<'a> {
    path: &'a str,
    data_length: i32,
    mtime_ms: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded_path: Option<String>,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<DecodedJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Json>,
}

/// A search in progress.
struct Search<'a> {
    arguments: &'a FindArguments,
    query: Query,
    now_ms: i64,
    decoding: Decoding,
    /// Formats values. In a table, `--data` asks for them decoded even in a pipe.
    values: Decoding,
    listing: Listing,
    ranking: Ranking<String>,
    undecoded: u64,
    binary: u64,
    first_binary: Option<String>,
}

pub async fn run(arguments: FindArguments, context: &mut Context) -> Outcome {
    let top = &arguments.path;
    let with_data = arguments.query().needs_data() || arguments.data || arguments.field.is_some();
    let mut walk = Walk::start(context, top, usize::MAX, with_data).await?;
    let mut search = Search::new(&arguments, context);
    let admin = match arguments.kind {
        None | Some(Kind::Ephemeral) => None,
        // Bulk reads do not count children.
        Some(_) if arguments.ranking.sort == Order::Children => {
            return Err(Failure::usage("--sort children cannot be used with this --kind"));
        }
        Some(Kind::Persistent) => Connection::exact(context.api.admin.duplicate()).await?,
        Some(_) => Some(Connection::exact(context.api.admin.duplicate()).await?.ok_or_else(|| {
            let detail = "finding containers and TTL nodes needs the role admin";
            quorate_migrate::Error::rejected(quorate::ErrorKind::NoAuth, detail)
        })?),
    };
    if let Some(admin) = admin {
        let scanned = context.api.path(top);
        let mut nodes = admin.tree().scan(&scanned);
        while !search.ranking.is_full()
            && let Some(node) = nodes.try_next().await?
        {
            let path = &context.api.chroot.to_client_path(node.path().into());
            let image = &node.image;
            let data = image.data.as_deref();
            let stat = Stat {
                czxid: image.czxid,
                mzxid: image.mzxid,
                ctime: image.ctime,
                mtime: image.mtime,
                version: image.version,
                data_length: data.map_or(0, <[u8]>::len).try_into().unwrap_or(i32::MAX),
                ..Stat::default()
            };
            if path != top {
                search.offer(Candidate { path, stat, kind: image.kind, data })?;
            }
        }
        return search.finish(context);
    }
    while !search.ranking.is_full()
        && let Some(visit) = walk.next(context).await?
    {
        if visit.is_denied {
            search.listing.omit_denied(&visit.path);
        }
        let Some(stat) = visit.node.stat else { continue };
        let kind = if stat.ephemeral_owner.0 == 0 {
            NodeKind::Persistent
        } else {
            NodeKind::Ephemeral(stat.ephemeral_owner)
        };
        search.offer(Candidate { path: &visit.path, stat, kind, data: visit.node.data.as_deref() })?;
    }
    search.finish(context)
}

impl<'a> Search<'a> {
    fn new(arguments: &'a FindArguments, context: &Context) -> Search<'a> {
        let for_values = DecodingArguments { decode: !arguments.decoding.raw, ..arguments.decoding };
        Search {
            arguments,
            query: arguments.query(),
            now_ms: now_ms(),
            decoding: Decoding::new(arguments.decoding, &context.output),
            values: Decoding::new(for_values, &context.output),
            listing: Listing::new(context.output),
            ranking: Ranking::new(arguments.ranking),
            undecoded: 0,
            binary: 0,
            first_binary: None,
        }
    }

    fn offer(&mut self, node: Candidate<'_>) -> Outcome {
        self.listing.advance();
        if !self.query.matches_metadata(&node.stat, node.kind, self.now_ms) {
            return Ok(());
        }
        let value = Searched::new(node.data, BYTES_MAX);
        let is_match = self.query.matches(last_name(node.path), &value);
        let field = self.arguments.field.as_ref().filter(|_| is_match).and_then(|field| field.of(&value));
        if !is_match || self.arguments.field.is_some() && field.is_none() {
            self.record_gap(node.path, &value);
            return Ok(());
        }
        let text = self.format(&node, field);
        self.ranking.offer(Some(&node.stat), text).map_or(Ok(()), |text| self.listing.push(&text))
    }

    fn record_gap(&mut self, path: &str, value: &Searched<'_>) {
        match value.gap() {
            Some(Gap::Undecoded(error)) => {
                self.undecoded += 1;
                if self.undecoded <= WARNINGS_MAX {
                    self.listing.omit(OTHER, &format!("cannot search {}: {error}", line(path)));
                }
            }
            Some(Gap::Binary) => {
                self.binary += 1;
                self.first_binary.get_or_insert_with(|| line(path));
            }
            None => {}
        }
    }

    fn format(&self, node: &Candidate<'_>, field: Option<Json>) -> String {
        let data = node.data.filter(|_| self.arguments.data);
        if self.listing.is_json() {
            let document = MatchJson {
                path: node.path,
                data_length: node.stat.data_length,
                mtime_ms: node.stat.mtime.0,
                decoded_path: self.decoding.decoded_name(node.path),
                data: DataJson::new(data),
                decoded: self.decoding.json(data),
                field,
            };
            return Listing::open("", &document, "}\n");
        }
        let value = match field {
            Some(field) => Some(line(field.string().as_deref().unwrap_or(field.compact()))),
            None => data.map(|data| self.values.preview(data, DATA_WIDTH)),
        };
        let path = self.decoding.name(node.path);
        value.map_or_else(|| format!("{path}\n"), |value| format!("{path}\t{value}\n"))
    }

    fn finish(mut self, context: &Context) -> Outcome {
        self.ranking.finish().try_for_each(|text| self.listing.push(&text))?;
        self.listing.flush()?;
        drop(self.listing);
        let output = &context.output;
        if self.undecoded > WARNINGS_MAX {
            output.omit(
                OTHER,
                &format!("further values that could not be searched: {}", self.undecoded - WARNINGS_MAX),
            );
        }
        if let Some(path) = &self.first_binary {
            let count = self.binary;
            output.note(&format!(
                "binary values that were searched only as raw bytes: {count}, such as {path}"
            ));
        }
        self.decoding.note_names(output);
        self.ranking.note_omitted(output);
        let understood =
            self.query.fields().chain(&self.arguments.field).try_for_each(Field::check_understood);
        understood.map_err(|problem| Failure::usage(problem).with_hint(Field::HINT))
    }
}

impl FindArguments {
    fn query(&self) -> Query {
        Query {
            name: self.name.clone(),
            name_regex: self.name_regex.clone(),
            value: self.value.clone(),
            value_regex: self.value_regex.clone(),
            contains: self.contains.clone(),
            conditions: self.conditions.clone(),
            older: self.older,
            newer: self.newer,
            kind: self.kind.map(|kind| match kind {
                Kind::Persistent => "persistent",
                Kind::Ephemeral => "ephemeral",
                Kind::Container => "container",
                Kind::Ttl => "ttl",
            }),
            owner: self.owner,
            larger: self.larger,
            smaller: self.smaller,
        }
    }
}

fn parse_size(text: &str) -> Result<u64, &'static str> {
    text.parse().map(|ByteSize(bytes)| bytes).map_err(|_| "expected a size, such as 100, 64KiB or 1MiB")
}
