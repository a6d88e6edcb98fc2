//! Probes that periodically record what the cluster reports about its own health: `/readyz`, the metrics,
//! ZooKeeper's `srvr` command and `quorate cluster check`.

use std::rc::Rc;
use std::time::Duration;

use serde_json::Value;
use tokio::time::sleep;

use super::{Context, Probe, cli};
use crate::cluster::admin::{exchange, http_get};
use crate::history::{HARNESS_PROCESS, Operation};
use crate::observation::Observation;

const INTERVAL: Duration = Duration::from_millis(400);

/// Polls /readyz, the metrics and `srvr` of one member.
pub(super) async fn poll_member(probe: Probe) {
    let target = &probe.target;
    loop {
        let from_us = probe.now_us();
        let (ready, metrics, srvr) = tokio::join!(
            http_get(&target.http, "/readyz"),
            http_get(&target.http, "/metrics"),
            exchange(&target.zookeeper, "srvr"),
        );
        let is_ready = matches!(ready, Ok((200, _)));
        let leads = |line: &str| line.starts_with("quorate_is_leader") && line.ends_with(" 1");
        probe.record(Observation::Member {
            member: target.id,
            from_us,
            is_ready,
            leads_in_metrics: metrics.is_ok_and(|(_, page)| page.lines().any(leads)),
            leads_in_srvr: matches!(srvr, Ok(text) if text.contains("Mode: leader")),
        });
        probe.set_settled(is_ready);
        sleep(INTERVAL).await;
    }
}

/// Describes a problem that `quorate cluster check` reported as JSON. Returns the problem's `cause` field, or
/// its message if that field is missing.
fn describe(finding: &Value) -> Option<String> {
    finding["cause"].as_str().or(finding["what"].as_str()).map(str::to_owned)
}

/// Runs `quorate cluster check` repeatedly, with all members as endpoints.
pub(super) async fn check_cluster(context: Rc<Context>) {
    loop {
        let from_us = context.recorder.elapsed().as_micros() as u64;
        let mut command = cli(&context.topology.targets());
        let output = command.args(["-o", "json", "cluster", "check"]).output().await.expect("the CLI starts");
        let json: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let findings = (json["findings"].as_array().into_iter().flatten())
            .filter(|finding| finding["severity"] != "note")
            .filter_map(|finding| Some((finding["member"].as_u64()?, describe(finding)?)))
            .collect();
        let (succeeded, is_healthy) = (output.status.success(), json["is_healthy"].as_bool());
        let check = Observation::Check { from_us, succeeded, is_healthy, findings };
        context.recorder.info(HARNESS_PROCESS, Operation::Probe(check), None);
        sleep(INTERVAL).await;
    }
}
