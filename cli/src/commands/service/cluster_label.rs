//! Rejects a `--cluster` after `service register` that was meant to select a cluster. There it only labels the instance.

use quorate::named_cluster::NamedCluster;

use crate::context::Context;
use crate::failure::{Failure, Outcome};

/// Fails if the label is another cluster's name in config.toml, unless an option says where to register.
pub(super) fn check(context: &Context, label: &str) -> Outcome {
    let target = context.cluster_label();
    let is_another =
        |(named, _): (NamedCluster, _)| !named.endpoints.iter().any(|endpoint| endpoint == target);
    let names_another = !label.is_empty()
        && label != target
        && NamedCluster::load(Some(label)).is_ok_and(|named| named.is_some_and(is_another));
    if !names_another || context.is_cluster_chosen() {
        return Ok(());
    }
    Err(Failure::usage(format!("this would register in {target}, because here --cluster is only a label")).with_hint(
        format!(
            "to register in {label}, write `quorate --cluster {label} service register`; to keep the label, choose the \
             cluster in the same way"
        ),
    ))
}
