//! `quorate get`: prints a node's data.

use std::io::IsTerminal;

use clap::Args;
use quorate_core::tree::znode::Stat;
use quorate_decode::{BYTES_MAX, Content, Decoded, Json, hex_dump};
use quorate_proto::v1;
use serde::Serialize;

use super::stat::facts;
use crate::api::{Call, ZnodesClient};
use crate::arguments::Format;
use crate::context::Context;
use crate::decoding::DecodedJson;
use crate::failure::{Failure, Outcome};
use crate::output::Output;
use crate::output::human::{block, size};
use crate::output::json::{DataJson, NodeJson};
use crate::values::parse_node_path;

/// How much of a binary value a terminal gets without an option.
const BINARY_BYTES_MAX: usize = 256;
/// How much text a terminal gets without an option, if the text was decompressed or converted.
const TEXT_BYTES_MAX: usize = 64 << 10;

/// Print a node's data.
///
/// On a terminal, gzip, zstd, JSON and protobuf are decoded, also behind HBase's header. Control characters are
/// escaped there, and a long binary value is shortened. JSON output encodes non-UTF-8 data as base64 (field
/// data_base64). Output to a file or pipe is the raw bytes.
#[derive(Args, Debug)]
pub struct GetArguments {
    /// Path of the node.
    #[arg(value_parser = parse_node_path)]
    path: String,
    /// Print the raw bytes, even to a terminal.
    #[arg(long, conflicts_with_all = ["decode", "field", "hex"])]
    raw: bool,
    /// Print the whole decoded value, even to a pipe.
    #[arg(long)]
    decode: bool,
    /// Print one field of JSON or protobuf, such as hosts.0.port. Protobuf's fields are named by their numbers.
    #[arg(long, value_name = "FIELD", conflicts_with_all = ["decode", "hex"])]
    field: Option<String>,
    /// Print a hex dump of the stored bytes, or with --decode of the decompressed ones.
    #[arg(long)]
    hex: bool,
    /// Also print the node's metadata. JSON output always includes it.
    #[arg(short, long, conflicts_with = "raw")]
    stat: bool,
}

#[derive(Serialize)]
struct GetJson {
    #[serde(flatten)]
    node: NodeJson,
    #[serde(skip_serializing_if = "Option::is_none")]
    decoded: Option<DecodedJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Json>,
    #[serde(skip_serializing_if = "Option::is_none")]
    hex: Option<String>,
}

pub async fn run(arguments: GetArguments, context: &mut Context) -> Outcome {
    let GetArguments { path, raw, decode, field, hex, stat: with_stat } = arguments;
    let response = read(context, &path).await?;
    let output = context.output;
    let data = response.data.as_deref();
    let stored = data.unwrap_or_default();
    if raw {
        return output.raw(stored);
    }
    let decoded = (decode || field.is_some()).then(|| quorate_decode::value(stored, BYTES_MAX)).transpose();
    let decoded = decoded.map_err(|error| Failure::other(format!("cannot decode {path}: {error}")))?;
    let field = field.zip(decoded.as_ref()).map(|(name, value)| select(value, &name, &path)).transpose()?;
    let bytes = decoded.as_ref().map_or(stored, |decoded| &decoded.payload);
    let stat = response.stat.map(Stat::from).unwrap_or_default();
    if output.format == Format::Json {
        return output.json_line(&GetJson {
            node: NodeJson {
                path,
                zxid: response.zxid,
                data: DataJson::new(data),
                stat: Some((&stat).into()),
            },
            decoded: decoded.as_ref().filter(|_| decode).map(DecodedJson::from),
            field,
            hex: hex.then(|| quorate_core::text::human::hex(bytes)),
        });
    }

    let is_terminal = std::io::stdout().is_terminal();
    let is_for_program = !is_terminal && !with_stat && !context.is_shell;
    let (text, note) = match (&field, &decoded) {
        _ if hex => (hex_dump(bytes), String::new()),
        (Some(field), _) => (field.string().unwrap_or_else(|| field.indented().into()), String::new()),
        (_, Some(Decoded { content: Content::Json(json), .. })) if is_for_program => {
            (json.indented().into(), String::new())
        }
        _ if is_for_program => return output.raw(bytes),
        (_, Some(decoded)) => (decoded.text().map_or_else(|| hex_dump(bytes), Into::into), origin(decoded)),
        _ if is_terminal => abridge(stored, &path, &output),
        _ => (block(stored), String::new()),
    };
    let text = text.trim_end_matches('\n');
    if is_for_program {
        return output.raw(format!("{text}\n").as_bytes());
    }
    if data.is_none() {
        output.note("(no data)");
    }
    let text = block(text.as_bytes());
    if with_stat {
        output.text(&format!("{text}\n\n{}", facts(&output.style, &path, &stat)))?;
    } else if data.is_some() {
        output.text(&format!("{text}\n"))?;
    }
    if !note.is_empty() {
        output.note(&note);
    }
    Ok(())
}

fn select(decoded: &Decoded<'_>, name: &str, path: &str) -> Outcome<Json> {
    if let Some(error) = decoded.json_error() {
        return Err(Failure::other(format!("{path} has no fields: {error}")));
    }
    if !matches!(decoded.content, Content::Json(_)) {
        return Err(Failure::other(format!("{path} has no fields: its data is neither JSON nor protobuf")));
    }
    decoded.field(name).ok_or_else(|| Failure::not_found(format!("{path} has no field {name}")))
}

/// Says what was decoded, if anything.
fn origin(decoded: &Decoded<'_>) -> String {
    if decoded.formats.is_empty() { String::new() } else { format!("(decoded: {})", decoded.format_names()) }
}

/// Returns what a terminal shows of a value without an option, and a note on what that is.
fn abridge(stored: &[u8], path: &str, output: &Output) -> (String, String) {
    let decoded = match quorate_decode::value(stored, BYTES_MAX) {
        Ok(decoded) => decoded,
        Err(error) => {
            output.note(&format!("cannot decode {path}: {error}"));
            return abridge_binary(stored, "--hex");
        }
    };
    let (text, shortened) = match decoded.text() {
        None if decoded.formats.is_empty() => abridge_binary(stored, "--hex"),
        None => abridge_binary(&decoded.payload, "--decode"),
        // A small value may decode to megabytes.
        Some(text) if text.len() > TEXT_BYTES_MAX && !decoded.formats.is_empty() => {
            let shown = &text[..text.floor_char_boundary(TEXT_BYTES_MAX)];
            (format!("{shown}…"), shortened(shown.len(), text.len(), "--decode"))
        }
        Some(text) => (text.into(), String::new()),
    };
    (text, format!("{} {shortened}", origin(&decoded)).trim().into())
}

fn abridge_binary(bytes: &[u8], option: &str) -> (String, String) {
    match bytes.get(..BINARY_BYTES_MAX).filter(|shown| shown.len() < bytes.len()) {
        Some(shown) => (hex_dump(shown), shortened(shown.len(), bytes.len(), option)),
        None => (hex_dump(bytes), "(binary)".into()),
    }
}

fn shortened(shown: usize, all: usize, option: &str) -> String {
    format!("(the first {} of {}; {option} prints all)", size(shown as u64), size(all as u64))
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
