//! `quorate txn`: runs several operations atomically. [`crate::commands::transaction_file`] parses the input.

use clap::Args;
use quorate_core::operations::reply::WriteResult;
use quorate_core::text::decode;
use serde::Serialize;

use crate::commands::transaction_file;
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::json::StatJson;
use crate::values::DataArgument;

/// Run several operations as one atomic transaction
///
/// Write one operation per line:
///   create PATH [DATA] [-s] [--container] [--ttl 30s] [--acl ENTRY]
///   set PATH DATA [--version N]
///   delete PATH [--version N]
///   check PATH [--version N]
///   guard lock PATH TOKEN | modified PATH ZXID | created PATH ZXID | absent PATH
/// # starts a comment. Quote with '…' or "…". DATA may be @FILE, or JSON without further quotes.
/// Write --text DATA for a value that starts with @ or -.
#[derive(Args, Debug)]
#[command(verbatim_doc_comment)]
pub struct TxnArguments {
    /// File with the operations, or - for standard input.
    file: String,
}

#[derive(Debug, Serialize)]
struct TxnJson {
    zxid: u64,
    results: Vec<ResultJson>,
}

/// The result of one operation.
#[derive(Debug, Serialize)]
struct ResultJson {
    operation: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    stat: Option<StatJson>,
}

pub async fn run(arguments: TxnArguments, context: &mut Context) -> Outcome {
    let (source, name) = match arguments.file.as_str() {
        "-" => (DataArgument::Stdin, "standard input"),
        file => (DataArgument::File(file.into()), file),
    };
    let text = decode(&source.read()?).map_err(|error| Failure::usage(format!("{name}: {error}")))?;
    let operations = transaction_file::parse(&text)?;
    if operations.is_empty() {
        return Err(Failure::usage(format!("{name}: no operations found"))
            .with_hint("write one operation per line, for example: create /a text"));
    }
    let names: Vec<String> = operations.iter().map(transaction_file::name_of).collect();
    let response = context.api.multi("", operations).await?;
    let mut document = TxnJson { zxid: response.zxid, results: Vec::new() };
    for (operation, result) in names.into_iter().zip(response.results) {
        let result = WriteResult::try_from(result).map_err(Failure::invalid_response)?;
        let mut shown = result_json(operation, &result);
        shown.path = shown.path.map(|path| context.api.chroot.to_client_path(path));
        document.results.push(shown);
    }
    context.output.show(&document, |style| {
        let done = |result: &ResultJson| match &result.path {
            // Show the generated path of a sequential node.
            Some(path) if !result.operation.ends_with(path) => {
                format!("{}  {} → {path}\n", style.good("✓"), result.operation)
            }
            _ => format!("{}  {}\n", style.good("✓"), result.operation),
        };
        let lines: String = document.results.iter().map(done).collect();
        format!("{lines}{}", style.dim(&format!("committed as transaction {}", document.zxid)))
    })
}

fn result_json(operation: String, result: &WriteResult) -> ResultJson {
    let (path, stat) = match result {
        WriteResult::Created { path, stat } => (Some(path.clone()), Some(stat.into())),
        WriteResult::DataSet(stat) => (None, Some(stat.into())),
        _ => (None, None),
    };
    ResultJson { operation, path, stat }
}

#[cfg(test)]
mod tests {
    use quorate_core::tree::znode::Stat;

    use super::*;

    #[test]
    fn transaction_json_is_stable() {
        let created = WriteResult::Created { path: "/a0000000001".into(), stat: Stat::default() };
        let created = ResultJson { stat: None, ..result_json("create /a".into(), &created) };
        let results = vec![created, result_json("check /b".into(), &WriteResult::Checked)];
        assert_eq!(
            serde_json::to_string(&TxnJson { zxid: 9, results }).expect("serializes"),
            concat!(
                r#"{"zxid":9,"results":[{"operation":"create /a","path":"/a0000000001"},"#,
                r#"{"operation":"check /b"}]}"#
            )
        );
    }
}
