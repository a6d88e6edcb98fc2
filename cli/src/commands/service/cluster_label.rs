//! Notices a `--cluster` after `service register` that was meant to select a cluster. There it only labels the instance.

use quorate::named_cluster::NamedCluster;
use quorate_core::registry::{Instance, ServiceName};

use crate::commands::get;
use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Warns if the label is another cluster's name in config.toml, and refuses to replace a local instance by mistake.
pub(super) async fn check(context: &mut Context, service: &ServiceName, instance: &Instance) -> Outcome {
    let label = &instance.cluster;
    let target = context.cluster_label().to_owned();
    if label.is_empty() || *label == target || !matches!(NamedCluster::load(Some(label)), Ok(Some(_))) {
        return Ok(());
    }
    let remedy = format!("to register in {label}, write `quorate --cluster {label} service register`");
    if !context.is_cluster_chosen() && has_local_namesake(context, service, instance).await {
        let id = &instance.id;
        let message = format!(
            "this would replace instance {id} of {service} in {target}: here --cluster is only a label"
        );
        return Err(Failure::usage(message)
            .with_hint(format!("{remedy}; to replace it, name the cluster in the same way")));
    }
    context
        .output
        .warn(&format!("registering in {target}, because here --cluster is only a label; {remedy}"));
    Ok(())
}

/// The right to register does not include the right to read, so an error counts as no instance.
async fn has_local_namesake(context: &mut Context, service: &ServiceName, instance: &Instance) -> bool {
    let Ok(node) = get::read(context, &service.instance_path(&instance.id)).await else { return false };
    Instance::decode(&node.data.unwrap_or_default()).is_ok_and(|existing| existing.cluster.is_empty())
}
