//! `quorate get`: prints a node's data.

use std::io::IsTerminal;

use clap::Args;
use quorate_core::tree::znode::Stat;
use quorate_proto::v1;

use super::stat::facts;
use crate::api::{Call, ZnodesClient};
use crate::arguments::Format;
use crate::context::Context;
use crate::failure::Outcome;
use crate::output::human::block;
use crate::output::json::{DataJson, NodeJson};
use crate::values::parse_required_path;

/// Print a node's data.
///
/// On a terminal, control characters and invalid UTF-8 are escaped. JSON output encodes non-UTF-8 data as
/// base64 (field data_base64). Output to a file or pipe is the raw bytes.
#[derive(Args, Debug)]
pub struct GetArguments {
    /// Path of the node.
    #[arg(value_parser = parse_required_path)]
    path: String,
    /// Print the raw bytes, even to a terminal.
    #[arg(long)]
    raw: bool,
    /// Also print the node's metadata. JSON output always includes it.
    #[arg(short, long, conflicts_with = "raw")]
    stat: bool,
}

pub async fn run(arguments: GetArguments, context: &mut Context) -> Outcome {
    let GetArguments { path, raw, stat: with_stat } = arguments;
    let response = read(context, &path).await?;
    let data = response.data.as_deref();
    let is_for_program = context.output.format == Format::Table && !with_stat && !context.is_shell;
    if raw || is_for_program && !std::io::stdout().is_terminal() {
        return context.output.raw(data.unwrap_or_default());
    }
    let stat = response.stat.map(Stat::from).unwrap_or_default();
    if data.is_none() {
        context.output.note("(no data)");
    }
    let document = NodeJson {
        path: path.clone(),
        zxid: response.zxid,
        data: DataJson::new(data),
        stat: Some((&stat).into()),
    };
    context.output.show(&document, |style| {
        let text = data.map(block).unwrap_or_default();
        if !with_stat {
            return if data.is_some() { format!("{}\n", text.trim_end_matches('\n')) } else { text };
        }
        format!("{}\n\n{}", text.trim_end_matches('\n'), facts(style, &path, &stat))
    })
}

pub(super) async fn read(context: &mut Context, path: &str) -> Outcome<v1::GetResponse> {
    let request = v1::GetRequest {
        path: context.api.path(path),
        consistency: context.api.consistency(),
        credentials: context.api.credentials(),
    };
    let response = context.api.call_on(path, Call::Read, ZnodesClient::get, &request).await?;
    context.api.observe_zxid(response.zxid);
    Ok(response)
}
