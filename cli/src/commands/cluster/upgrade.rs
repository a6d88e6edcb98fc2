//! `quorate cluster upgrade`: raises the cluster version once every member supports it.

use clap::Args;
use quorate_proto::v1;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// Raise the cluster version after all members run the new release. Afterwards, members cannot be downgraded.
#[derive(Args, Debug)]
pub struct UpgradeArguments {
    /// Only show which cluster version each member supports.
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct UpgradeJson {
    rules_before: u32,
    rules_now: u32,
    rules_newest: u32,
    members: Vec<MemberVersionJson>,
}

#[derive(Debug, Serialize)]
struct MemberVersionJson {
    id: u64,
    release: String,
    rules_newest: u32,
    #[serde(skip_serializing_if = "String::is_empty")]
    problem: String,
}

pub async fn run(arguments: UpgradeArguments, context: &mut Context) -> Outcome {
    let request = v1::UpgradeRequest { dry_run: arguments.dry_run };
    let response = context.api.admin.upgrade(request).await?;
    let members = response.members.into_iter().map(|member| MemberVersionJson {
        id: member.member_id,
        release: member.release,
        rules_newest: member.rules_newest,
        problem: member.problem,
    });
    let document = UpgradeJson {
        rules_before: response.rules_before,
        rules_now: response.rules_now,
        rules_newest: response.rules_newest,
        members: members.collect(),
    };
    context.output.show(&document, |style| render(style, &document, arguments.dry_run))?;
    if document.rules_before < document.rules_newest {
        context.output.note(
            "upgrade `quorate backup run` too: an older release cannot store the new version's snapshots",
        );
    }
    match document.members.iter().any(|member| !member.problem.is_empty()) {
        true => Err(Failure::other(format!(
            "upgrade not possible: the cluster version remains {}",
            document.rules_now
        ))),
        false => Ok(()),
    }
}

fn render(style: &Style, document: &UpgradeJson, is_dry_run: bool) -> String {
    let mut table = Table::new(&["ID", "RELEASE", "SUPPORTS"]);
    for member in &document.members {
        let release = if member.release.is_empty() { "no response" } else { &member.release };
        let newest = match member.rules_newest {
            0 => Cell::text("-"),
            newest => Cell::text(format!("version {newest}")),
        };
        let newest =
            if member.problem.is_empty() { newest.painted(Style::good) } else { newest.painted(Style::bad) };
        table.row(vec![Cell::number(member.id), Cell::text(release), newest]);
    }
    let mut text = table.render(style);
    for member in document.members.iter().filter(|member| !member.problem.is_empty()) {
        text.push_str(&format!("{}\n", member.problem));
    }
    let UpgradeJson { rules_before, rules_now, rules_newest, .. } = document;
    text.push_str(&match () {
        () if rules_now > rules_before => {
            format!("Cluster version upgraded from {rules_before} to {rules_now}.")
        }
        () if rules_now == rules_newest => {
            format!("Cluster version is {rules_now}, the latest that the members support.")
        }
        () if is_dry_run && document.members.iter().all(|member| member.problem.is_empty()) => format!(
            "Cluster version is {rules_now}. Run again without --dry-run to request version {rules_newest}."
        ),
        () => format!(
            "Cluster version is {rules_now}. Version {rules_newest} requires support from every member."
        ),
    });
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_blocking_member_is_reported_with_a_remedy() {
        let member = |id, problem: &str| MemberVersionJson {
            id,
            release: "0.2.0".into(),
            rules_newest: 2,
            problem: problem.into(),
        };
        let members = vec![member(1, ""), member(2, "member 2 does not respond: start it")];
        let document = UpgradeJson { rules_before: 1, rules_now: 1, rules_newest: 2, members };
        let text = render(&Style::plain(), &document, false);
        assert_eq!(text, render(&Style::plain(), &document, true), "a dry run gives the same advice");
        assert!(text.contains("member 2 does not respond: start it\n"), "{text}");
        assert!(text.ends_with("is 1. Version 2 requires support from every member."), "{text}");
    }
}
