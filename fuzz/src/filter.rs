//! Consul's filter expressions.

use quorate_consul::filter::{Filter, schema};
use serde_json::json;

pub fn expression(data: &[u8]) {
    evaluate(data);
}

pub fn seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"Service.Meta["env"] == "pr\u006fd" and not (Service.Port != 80 or v1 not in Service.Tags)"#,
        "Checks.Status matches `^(pass|warn)ing$` and Service.Kind is empty and Service.Connect.Native == false",
    ];
    seeds.map(Into::into).into()
}

fn evaluate(data: &[u8]) -> Option<bool> {
    let service = json!({ "Meta": { "env": "prod" }, "Port": 80, "Tags": ["v1"] });
    let filter = Filter::parse(str::from_utf8(data).ok()?, &schema::HEALTH).ok()?;
    Some(filter.selects(&json!({ "Service": service, "Checks": [{ "Status": "passing" }] })))
}

#[test]
fn each_seed_selects_the_item() {
    assert_eq!(Vec::from_iter(seeds().iter().map(|seed| evaluate(seed))), [Some(true); 2]);
}
