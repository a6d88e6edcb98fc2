//! `quorate history`: shows a node's recent changes, from the change log.

use clap::Args;
use quorate_core::id::{Position, Timestamp};
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;
use serde::Serialize;

use crate::api::{Call, ZnodesClient};
use crate::arguments::Format;
use crate::context::Context;
use crate::decoding::{DecodedJson, Decoding, DecodingArguments};
use crate::failure::Outcome;
use crate::output::human::{now_ms, size, time};
use crate::output::json::{DataJson, StatJson};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::parse_node_path;

/// Show a node's recent changes, newest first.
///
/// They come from the change log, which has the latest changes of the whole tree, with their values if those are
/// small. It has neither changes of ACLs nor the time of a deletion. `quorate audit` shows who made a change.
#[derive(Args, Debug)]
pub struct HistoryArguments {
    /// Path of the node, which need not exist any more.
    #[arg(value_parser = parse_node_path)]
    path: String,
    /// Include the changes of all descendants.
    #[arg(short, long)]
    recursive: bool,
    /// Show this many changes.
    #[arg(short = 'n', long, value_name = "NUMBER", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    limit: u32,
    #[command(flatten)]
    decoding: DecodingArguments,
}

#[derive(Debug, Default, Serialize)]
struct HistoryJson {
    changes: Vec<ChangeJson>,
    /// Whether the limit has left out earlier changes.
    more: bool,
    /// Whether changes are left out because the caller may not read them.
    denied: bool,
    /// The change log has all changes after this zxid, which is 0 if it has dropped none.
    retained_after_zxid: u64,
    oldest_time_ms: Option<i64>,
}

#[derive(Debug, Serialize)]
struct ChangeJson {
    event: &'static str,
    path: String,
    zxid: u64,
    time_ms: Option<i64>,
    #[serde(flatten)]
    data: DataJson,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    data_not_kept: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<DecodedJson>,
    stat: StatJson,
    #[serde(skip)]
    preview: String,
}

pub async fn run(arguments: HistoryArguments, context: &mut Context) -> Outcome {
    let HistoryArguments { path, recursive, limit, decoding } = arguments;
    let decoding = Decoding::new(decoding, &context.output);
    let spinner = context.output.progress("{spinner} reading the change log  {elapsed}");
    let mut request = v1::HistoryRequest {
        path: context.api.path(&path),
        recursive,
        before: None,
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let mut document = HistoryJson::default();
    loop {
        let page = context.api.call_on(&path, Call::Read, ZnodesClient::history, &request).await?;
        spinner.tick();
        document.denied |= page.has_denied;
        document.retained_after_zxid = page.retained_after;
        document.oldest_time_ms = page.oldest_time_ms;
        let remaining = limit as usize - document.changes.len();
        document.more = page.changes.len() > remaining;
        document
            .changes
            .extend(page.changes.into_iter().take(remaining).map(|event| change(event, context, &decoding)));
        request.before = page.next;
        if document.more || page.next.is_none() {
            break;
        }
    }
    spinner.finish_and_clear();
    if document.denied {
        context.output.omit(crate::failure::DENIED, "some changes are not shown: permission denied");
    }
    context
        .output
        .show(&document, |style| table(style, &document, recursive, &decoding) + &reach(&document))?;
    decoding.note_names(&context.output);
    if document.more {
        context.output.note("earlier changes are not shown; see --limit");
    }
    Ok(())
}

fn change(event: v1::WatchEvent, context: &Context, decoding: &Decoding) -> ChangeJson {
    let name = match event.kind() {
        v1::EventKind::NodeCreated => "created",
        v1::EventKind::NodeDeleted => "deleted",
        _ => "changed",
    };
    let zxid = event.position.map(Position::from).unwrap_or_default().zxid;
    let stat = event.stat.map(Stat::from).unwrap_or_default();
    let v1::EventValue { data, not_kept, .. } = event.value.unwrap_or_default();
    let data = data.as_deref();
    let (decoded, preview) = if context.output.format == Format::Json {
        (decoding.json(data), String::new())
    } else if not_kept {
        (None, "(not kept)".into())
    } else {
        (None, decoding.preview(data.unwrap_or_default(), 200))
    };
    ChangeJson {
        event: name,
        path: context.api.chroot.to_client_path(event.path),
        zxid: zxid.0,
        time_ms: stat.time_of_change(zxid).map(|time| time.0),
        data: DataJson::new(data),
        data_not_kept: not_kept,
        decoded,
        stat: (&stat).into(),
        preview,
    }
}

fn table(style: &Style, document: &HistoryJson, with_paths: bool, decoding: &Decoding) -> String {
    if document.changes.is_empty() {
        return "no changes\n".into();
    }
    let mut header = vec!["TIME (UTC)", "ZXID", "CHANGE", "VERSION", "SIZE"];
    header.extend(with_paths.then_some("PATH"));
    header.push("DATA");
    let mut table = Table::new(&header);
    for change in &document.changes {
        let mut row = vec![
            Cell::text(change.time_ms.map_or("-".into(), |time_ms| Timestamp(time_ms).in_utc())),
            Cell::number(change.zxid),
            Cell::text(change.event),
            Cell::number(change.stat.version),
            Cell::number(size(change.stat.data_length.unsigned_abs().into())),
        ];
        row.extend(with_paths.then(|| Cell::text(decoding.name(&change.path))));
        row.push(Cell::text(&change.preview));
        table.row(row);
    }
    table.render(style)
}

fn reach(document: &HistoryJson) -> String {
    let since =
        document.oldest_time_ms.map(|oldest| format!(", since {}", time(Timestamp(oldest), now_ms())));
    let since = since.unwrap_or_default();
    match document.retained_after_zxid {
        0 => format!("the change log has all changes of the cluster{since}"),
        zxid => format!("the change log has only the changes after zxid {zxid}{since}"),
    }
}
