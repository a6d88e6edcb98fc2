//! `quorate cluster digest`: checks that all members hold the same data.

use std::time::Duration;

use clap::Args;
use quorate_core::text::human::hex;
use quorate_proto::v1;
use serde::Serialize;

use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};

/// The timeout for members to recompute their digests.
const DIGEST_TIMEOUT: Duration = Duration::from_secs(130);

/// Check that all members hold the same data, by comparing digests.
#[derive(Args, Debug)]
pub struct DigestArguments {
    /// Make every member recompute its digest by reading all of its data.
    #[arg(long)]
    verify: bool,
}

#[derive(Debug, Serialize)]
struct DigestsJson {
    agree: bool,
    applied_index: u64,
    zxid: u64,
    digests: Vec<DigestJson>,
}

#[derive(Debug, Serialize)]
struct DigestJson {
    member: u64,
    digest: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    recomputed: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    problem: Option<String>,
}

impl DigestsJson {
    /// Returns whether all members that responded have the same digest.
    fn responders_agree(&self) -> bool {
        let mut responders = self.digests.iter().filter(|digest| digest.problem.is_none()).peekable();
        let first = responders.peek().and_then(|digest| digest.digest.clone());
        responders.all(|digest| {
            digest.digest == first && (digest.recomputed.is_none() || digest.recomputed == digest.digest)
        })
    }
}

pub async fn run(arguments: DigestArguments, context: &mut Context) -> Outcome {
    if arguments.verify {
        context.api.admin.extend_timeout(DIGEST_TIMEOUT);
    }
    let request = v1::DigestRequest { verify: arguments.verify };
    let response = context.api.admin.digest(request).await?;
    let shown = |bytes: &[u8]| (!bytes.is_empty()).then(|| hex(bytes));
    let digests = response.digests.iter().map(|digest| DigestJson {
        member: digest.member_id,
        digest: shown(&digest.digest),
        recomputed: shown(&digest.recomputed),
        problem: Some(digest.problem.clone()).filter(|problem| !problem.is_empty()),
    });
    let document = DigestsJson {
        agree: response.agree,
        applied_index: response.applied_index,
        zxid: response.zxid,
        digests: digests.collect(),
    };
    context.output.show(&document, |style| table(style, &document, arguments.verify))?;
    if document.agree {
        return Ok(());
    }
    if document.responders_agree() {
        return Err(Failure::unavailable(
            "the digest comparison is incomplete: some members did not respond",
        ));
    }
    Err(Failure::conflict("digest mismatch: the members hold different data").with_hint(
        "stop the member whose digest differs and keep its data directory for inspection; to replace the \
         member, run: quorate cluster replace",
    ))
}

fn table(style: &Style, document: &DigestsJson, with_recomputed: bool) -> String {
    let mut header = vec!["MEMBER", "DIGEST"];
    if with_recomputed {
        header.push("RECOMPUTED");
    }
    let mut table = Table::new(&header);
    for digest in &document.digests {
        let first = match (&digest.digest, &digest.problem) {
            (Some(digest), _) => Cell::text(digest),
            (None, problem) => Cell::text(problem.as_deref().unwrap_or("no response")).painted(Style::bad),
        };
        let mut row = vec![Cell::number(digest.member), first];
        if with_recomputed {
            let recomputed = match &digest.recomputed {
                Some(recomputed) if digest.recomputed == digest.digest => {
                    Cell::text(recomputed).painted(Style::good)
                }
                Some(recomputed) => Cell::text(recomputed).painted(Style::bad),
                None => Cell::text("-"),
            };
            row.push(recomputed);
        }
        table.row(row);
    }
    let verdict = match (document.agree, document.responders_agree()) {
        (true, _) => style.good("all agree"),
        (false, true) => style.warn("all responding members agree"),
        (false, false) => style.bad("digests differ"),
    };
    format!(
        "{}{verdict} at transaction {}, log index {}",
        table.render(style),
        document.zxid,
        document.applied_index
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unreachable_member_is_not_a_digest_mismatch() {
        let digests = |digests: [(Option<&str>, Option<&str>); 2]| {
            let digests = digests.map(|(digest, recomputed)| DigestJson {
                member: 1,
                digest: digest.map(Into::into),
                recomputed: recomputed.map(Into::into),
                problem: digest.is_none().then(|| "no response".into()),
            });
            DigestsJson { agree: false, applied_index: 1, zxid: 1, digests: digests.into() }
        };
        assert!(digests([(Some("a"), None), (None, None)]).responders_agree());
        assert!(!digests([(Some("a"), None), (Some("b"), None)]).responders_agree());
        assert!(!digests([(Some("a"), Some("a")), (Some("a"), Some("b"))]).responders_agree());
    }

    #[test]
    fn digest_json_is_stable() {
        let digest = |digest: Option<&str>, problem: Option<&str>| DigestJson {
            member: 1,
            digest: digest.map(Into::into),
            recomputed: None,
            problem: problem.map(Into::into),
        };
        let digests = vec![digest(Some("00ff"), None), digest(None, Some("no response"))];
        let document = DigestsJson { agree: false, applied_index: 4, zxid: 3, digests };
        assert_eq!(
            serde_json::to_string(&document).expect("serializes"),
            concat!(
                r#"{"agree":false,"applied_index":4,"zxid":3,"digests":[{"member":1,"digest":"00ff"},"#,
                r#"{"member":1,"digest":null,"problem":"no response"}]}"#
            )
        );
    }
}
