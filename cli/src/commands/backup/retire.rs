//! `quorate backup retire`: removes a backup from the cluster's status and metrics.

use clap::Args;
use quorate_core::error::ErrorKind;
use quorate_proto::v1;

use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Stop monitoring a backup that is no longer needed, which ends its alert. Its files are kept.
///
/// Stop its `backup run` first, or the backup registers again within a minute.
#[derive(Args, Debug)]
pub struct RetireArguments {
    /// Name of the backup, as `cluster status` shows it.
    name: String,
}

pub async fn run(RetireArguments { name }: RetireArguments, context: &mut Context) -> Outcome {
    let request = v1::RetireBackupRequest { name: name.clone() };
    let retired = context.api.admin.retire_backup(request);
    retired.await.map_err(Failure::from).map_err(|failure| match failure.is(ErrorKind::NoNode) {
        true => Failure::not_found(format!("no backup is registered as {name}"))
            .with_hint("`quorate cluster status` lists the backups"),
        false => failure,
    })?;
    let document = serde_json::json!({ "retired": name });
    context.output.show(&document, |_| {
        format!("retired the backup {name}: the cluster no longer tracks it; its files were not deleted")
    })
}
