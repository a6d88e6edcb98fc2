//! `quorate edit`: changes a node's data in the user's editor.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use clap::Args;
use quorate_core::id::Zxid;
use quorate_core::operations::command::{Guard, MultiOperation};
use quorate_core::tree::path::last_name;
use quorate_proto::v1;

use crate::api::{Call, ZnodesClient};
use crate::context::Context;
use crate::failure::{CONFLICT, Failure, Outcome};
use crate::job::Signals;
use crate::values::parse_node_path;

/// Edit a node's data in $VISUAL or $EDITOR.
///
/// If another client changes the node meanwhile, or the write fails, the edited text is kept in a file. A final
/// newline is not stored unless the data had one.
#[derive(Args, Debug)]
pub struct EditArguments {
    /// Path of the node.
    #[arg(value_parser = parse_node_path)]
    path: String,
}

pub async fn run(EditArguments { path }: EditArguments, context: &mut Context) -> Outcome {
    let request = v1::GetRequest {
        path: context.api.path(&path),
        consistency: None,
        credentials: context.api.credentials(),
    };
    let v1::GetResponse { data, stat, .. } =
        context.api.call_on(&path, Call::Read, ZnodesClient::get, &request).await?;
    let (old, read_at) = (data.unwrap_or_default(), Zxid(stat.unwrap_or_default().mzxid));
    let is_changed =
        edit(&path, &old, async |new| store(context, &path, new, read_at).await).await?.is_some();
    let text = format!("{path} {}", if is_changed { "was saved" } else { "is unchanged" });
    context.output.show(&serde_json::json!({ "path": path, "changed": is_changed }), |_| text)
}

/// Lets the user edit `old`, the data of the node at `path`, and returns the result of `store` if the data has changed.
/// If a changed text is not stored, it stays in a file that the failure names.
pub(super) async fn edit<T>(
    path: &str,
    old: &[u8],
    store: impl AsyncFnOnce(Vec<u8>) -> Outcome<T>,
) -> Outcome<Option<T>> {
    // The name keeps its extension, which selects the editor's syntax.
    let name = String::from_iter(
        last_name(path).chars().filter(|c| c.is_ascii_alphanumeric() || *c == '.').take(100),
    );
    let file = std::env::temp_dir().join(format!(
        "quorate-{}-{}-{name}",
        std::process::id(),
        quorate_backup::now_ms()
    ));
    let failed =
        |error: std::io::Error| Failure::other(format!("{}: {error}; nothing was saved", file.display()));
    let mut opened =
        std::fs::File::options().write(true).create_new(true).mode(0o600).open(&file).map_err(failed)?;
    if let Err(error) = opened.write_all(old) {
        std::fs::remove_file(&file).map_err(failed)?;
        return Err(failed(error));
    }
    let edited = run_editor(&file).await;
    let mut new = std::fs::read(&file).map_err(failed)?;
    if !old.ends_with(b"\n") && new.pop_if(|last| *last == b'\n').is_some() && !old.ends_with(b"\r") {
        new.pop_if(|last| *last == b'\r');
    }
    let is_changed = new != old;
    let stored = match edited {
        Ok(()) if is_changed => store(new).await.map(Some),
        other => other.map(|()| None),
    };
    match stored {
        Err(failure) if is_changed => {
            Err(failure.with_hint(format!("the edited text is in {}", file.display())))
        }
        stored => {
            std::fs::remove_file(&file)?;
            stored
        }
    }
}

async fn run_editor(file: &Path) -> Outcome {
    let named = ["VISUAL", "EDITOR"]
        .into_iter()
        .find_map(|name| std::env::var(name).ok().filter(|set| !set.is_empty()));
    let editor = named.unwrap_or_else(|| "vi".into());
    let mut command = tokio::process::Command::new("sh");
    // As in git, the variable may hold arguments.
    command.args(["-c", &format!("{editor} \"$@\""), "sh"]);
    // Ctrl-C is meant for the editor, and must not end this process.
    let _signals = Signals::new()?;
    match command.arg(file).status().await? {
        status if status.success() => Ok(()),
        status => {
            Err(Failure::other(format!("the editor `{editor}` failed ({status}), so nothing was saved")))
        }
    }
}

/// Sets the data unless it was set after `read_at`. A version would not show that the node was created again.
async fn store(context: &mut Context, path: &str, data: Vec<u8>, read_at: Zxid) -> Outcome {
    let guard = MultiOperation::Guard(Guard::Modified { path: path.into(), zxid: read_at });
    let set = MultiOperation::SetData { path: path.into(), data: Some(data.into()), version: -1 };
    match context.api.multi(path, vec![guard, set]).await {
        Ok(_) => Ok(()),
        Err(failure) if failure.exit_code() == CONFLICT => Err(Failure::conflict(format!(
            "another client has changed or deleted {path}, so nothing was saved"
        ))),
        Err(failure) => Err(failure),
    }
}
