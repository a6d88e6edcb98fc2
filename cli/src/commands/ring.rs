//! `quorate ring`: inspects a service's consistent hash ring and simulates changes to it.

mod shards;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use quorate_core::registry::{RingKey, ServiceName};
use quorate_core::ring::movement::{movement, spread};
use quorate_core::ring::{Algorithm, Member, Placement, Ring, RingSize, Sizing, hash_key, picture};
use quorate_proto::v1;
use serde::Serialize;

use super::service::parse_service;
use super::service::warnings::report;
use crate::api::{Call, RingClient};
use crate::context::Context;
use crate::failure::{Failure, Outcome};
use crate::output::style::Style;
use crate::output::table::{Cell, Table};
use crate::values::read_text;
use shards::{ShardJson, ShardsJson};

/// Inspect a service's consistent hash ring and locate keys.
#[derive(Debug, Subcommand)]
pub enum RingCommand {
    /// Show a service's ring, and the holders of its shards.
    Show {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Show the ring as it was at this version of the service. A version is the zxid of a change to the
        /// service.
        #[arg(long, default_value = "0", hide_default_value = true)]
        version: u64,
        /// Write an SVG diagram of the ring to this file.
        #[arg(long, value_name = "FILE")]
        svg: Option<PathBuf>,
    },
    /// Show which instance owns each key, or holds its shard.
    Locate {
        /// Service, as NAME or NAMESPACE/NAME.
        #[arg(value_parser = parse_service)]
        service: ServiceName,
        /// Keys to locate.
        #[arg(required = true)]
        keys: Vec<String>,
        /// Show this many instances for each key, the owner first.
        #[arg(long, default_value = "1")]
        replicas: u32,
        /// Use the ring as it was at this version of the service. A version is the zxid of a change to the
        /// service.
        #[arg(long, default_value = "0", hide_default_value = true)]
        version: u64,
    },
    Simulate(SimulateArguments),
}

/// Simulate how many keys each hashing algorithm would move if instances were added or removed.
///
/// Nothing is changed. For ring hashing, which is the algorithm that the cluster uses, the output also shows
/// how many keys would move between each pair of instances.
#[derive(Args, Debug)]
pub struct SimulateArguments {
    /// Service, as NAME or NAMESPACE/NAME.
    #[arg(value_parser = parse_service)]
    service: ServiceName,
    /// File with the keys, one per line. Whitespace around a key is ignored.
    #[arg(long, value_name = "FILE")]
    keys: PathBuf,
    /// Add an instance: ID=ADDRESS:PORT or ID=ADDRESS:PORT*WEIGHT.
    #[arg(long, value_name = "ID=H:P[*W]", value_parser = parse_member)]
    add: Vec<Member>,
    /// Remove an instance.
    #[arg(long, value_name = "ID")]
    remove: Vec<String>,
}

fn parse_member(text: &str) -> Result<Member, String> {
    let usage = || "expected ID=ADDRESS:PORT or ID=ADDRESS:PORT*WEIGHT".to_string();
    let (id, rest) = text.split_once('=').ok_or_else(usage)?;
    let (key, weight) = rest.split_once('*').unwrap_or((rest, "1"));
    if id.is_empty() || !key.contains(':') {
        return Err(usage());
    }
    Ok(Member::new(id, key, weight.parse().map_err(|_| usage())?))
}

pub async fn run(command: RingCommand, context: &mut Context) -> Outcome {
    match command {
        RingCommand::Show { service, version, svg } => show(context, service, version, svg).await,
        RingCommand::Locate { service, keys, replicas, version } => {
            locate(context, service, keys, replicas, version).await
        }
        RingCommand::Simulate(arguments) => simulate(context, arguments).await,
    }
}

async fn read(context: &mut Context, service: &ServiceName, version: u64) -> Outcome<v1::GetRingResponse> {
    let request = v1::GetRingRequest {
        namespace: service.namespace().into(),
        service: service.service().into(),
        version,
        credentials: context.api.credentials(),
    };
    context.api.call(Call::Read, RingClient::get_ring, &request).await
}

/// Estimates the percentage of a service's keys that get another owner if its ring hashes `ring_key`.
pub(super) async fn percent_moved(
    context: &mut Context,
    service: &ServiceName,
    ring_key: RingKey,
) -> Outcome<u64> {
    const SAMPLES: u64 = 10_000;
    let mut response = read(context, service, 0).await?;
    let before = build(&response);
    for member in &mut response.members {
        member.hash_key = if ring_key == RingKey::Id { member.instance_id.clone() } else { String::new() };
    }
    let hashes: Vec<u64> = (0..SAMPLES).map(|key| hash_key(key.to_le_bytes())).collect();
    Ok(movement(&before, &build(&response), &hashes).moved * 100 / SAMPLES)
}

/// Rebuilds the ring locally from a `GetRing` response.
fn build(response: &v1::GetRingResponse) -> Ring {
    let member = |member: &v1::RingMember| {
        let key = if member.hash_key.is_empty() { &member.endpoint } else { &member.hash_key };
        Member::new(member.instance_id.as_str(), key.as_str(), member.weight)
    };
    let members: Vec<Member> = response.members.iter().map(member).collect();
    if response.points_per_weight > 0 {
        let sizing = Sizing::Stable { max: response.points_max };
        return Ring::with_points_per_weight(members, sizing, Some(response.points_per_weight));
    }
    let size = RingSize { min: response.min_ring_size, max: response.max_ring_size };
    // The response does not say whether the ring is sized automatically. Assume that it is if automatic
    // sizing gives the reported size, so that a simulation resizes the ring as the cluster would.
    let stable = Sizing::Stable { max: size.max };
    let weights: Vec<u32> = members.iter().map(|member| member.weight).collect();
    let sizing = if stable.resolve(&weights) == size { stable } else { Sizing::Fixed(size) };
    Ring::new(members, sizing)
}

#[derive(Debug, Serialize)]
struct RingJson {
    service: String,
    version: u64,
    points: u64,
    min_ring_size: u64,
    max_ring_size: u64,
    panicking: bool,
    draining: Vec<String>,
    members: Vec<MemberJson>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<v1::OwnershipWarning>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shards: Option<ShardsJson>,
}

#[derive(Debug, Serialize)]
struct MemberJson {
    id: String,
    endpoint: String,
    weight: u32,
    points: u32,
    share: f64,
}

async fn show(context: &mut Context, service: ServiceName, version: u64, svg: Option<PathBuf>) -> Outcome {
    let response = read(context, &service, version).await?;
    if let Some(file) = &svg {
        let title = format!("{service}, version {}", response.version);
        std::fs::write(file, picture::svg(&build(&response), &title))
            .map_err(|error| Failure::other(format!("cannot write {}: {error}", file.display())))?;
        context.output.note(&format!("wrote {}", file.display()));
    }
    let member = |member: v1::RingMember| MemberJson {
        id: member.instance_id,
        endpoint: member.endpoint,
        weight: member.weight,
        points: member.points,
        share: f64::from(member.share_millionths) / 1e6,
    };
    let document = RingJson {
        service: service.to_string(),
        version: response.version,
        points: response.points,
        min_ring_size: response.min_ring_size,
        max_ring_size: response.max_ring_size,
        panicking: response.panicking,
        draining: response.draining,
        shards: response.shards.map(Into::into),
        warnings: report(&context.output, response.warnings),
        members: response.members.into_iter().map(member).collect(),
    };
    context.output.show(&document, |style| {
        let shards = document.shards.as_ref().map(|shards| shards.render(style));
        if document.members.is_empty() {
            return style.dim(&format!("{} has no instance on its hash ring", document.service))
                + &shards.unwrap_or_default();
        }
        let mut table = Table::new(&["ID", "ENDPOINT", "WEIGHT", "POINTS", "SHARE"]);
        for member in &document.members {
            table.row(vec![
                Cell::text(&member.id),
                Cell::text(&member.endpoint),
                Cell::number(member.weight),
                Cell::number(member.points),
                Cell::number(format!("{:.1} %", member.share * 100.0)),
            ]);
        }
        let mut text = table.render(style);
        text += &style.dim(&format!("version {}, {} points\n", document.version, document.points));
        let endpoints: BTreeSet<&str> = document.members.iter().map(|member| &member.endpoint[..]).collect();
        if endpoints.len() < document.members.len() {
            text += &style
                .warn("instances with the same endpoint have the same points, which only one of them gets\n");
        }
        if let Some(shards) = shards {
            return text + &shards;
        }
        for id in &document.draining {
            text += &style.warn(&format!(
                "{id} is draining: the new owners of its keys must wait until it is removed\n"
            ));
        }
        text
    })
}

#[derive(Debug, Serialize)]
struct LocationJson {
    key: String,
    hash: String,
    version: u64,
    owners: Vec<OwnerJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    handing_over: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<ShardJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    holder: Option<OwnerJson>,
}

#[derive(Debug, Serialize)]
struct OwnerJson {
    id: String,
    endpoint: String,
}

async fn locate(
    context: &mut Context,
    service: ServiceName,
    keys: Vec<String>,
    replicas: u32,
    version: u64,
) -> Outcome {
    let mut documents = Vec::new();
    for key in keys {
        let request = v1::LocateRequest {
            namespace: service.namespace().into(),
            service: service.service().into(),
            key: key.clone().into(),
            replicas,
            version,
            consistency: context.api.consistency(),
            credentials: context.api.credentials(),
        };
        let response = context.api.call(Call::Read, RingClient::locate, &request).await?;
        if response.owners.is_empty() && response.shard.as_ref().is_none_or(|shard| shard.token == 0) {
            return Err(Failure::not_found(format!(
                "{service} has no instance on its hash ring that can own the key {key}"
            )));
        }
        let owner = |instance: v1::Instance| {
            let shown = super::service::instance(instance)?;
            Ok(OwnerJson { endpoint: shown.endpoint, id: shown.id })
        };
        documents.push(LocationJson {
            key,
            hash: format!("{:016x}", response.hash),
            version: response.version,
            owners: response.owners.into_iter().map(owner).collect::<Outcome<_>>()?,
            handing_over: response.handing_over.map(|instance| instance.id),
            shard: response.shard.map(Into::into),
            holder: response.holder.map(owner).transpose()?,
        });
    }
    context.output.show(&documents, |style| {
        if documents.iter().any(|location| location.shard.is_some()) {
            return shards::render_locations(&documents, style);
        }
        let mut table = Table::new(&["KEY", "OWNER", "ENDPOINT", "REPLICAS", "VERSION"]);
        for location in &documents {
            let replicas: Vec<&str> = location.owners[1..].iter().map(|owner| owner.id.as_str()).collect();
            table.row(vec![
                Cell::text(&location.key),
                Cell::text(&location.owners[0].id).painted(Style::good),
                Cell::text(&location.owners[0].endpoint),
                Cell::text(replicas.join(" ")),
                Cell::number(location.version),
            ]);
        }
        let waiting = documents.iter().filter_map(|location| {
            let draining = location.handing_over.as_ref()?;
            Some(style.warn(&format!(
                "{}: waiting for handover from {draining}, which is draining\n",
                location.key
            )))
        });
        waiting.fold(table.render(style), |text, line| text + &line)
    })
}

#[derive(Debug, Serialize)]
struct SimulationJson {
    service: String,
    version: u64,
    keys: u64,
    algorithms: Vec<ComparisonJson>,
    /// The number of keys that would move between each pair of instances under ring hashing.
    plan: Vec<FlowJson>,
}

#[derive(Debug, Serialize)]
struct ComparisonJson {
    algorithm: &'static str,
    moved: u64,
    moved_between_stayers: u64,
    peak_to_mean_before: f64,
    peak_to_mean_after: f64,
}

#[derive(Debug, Serialize)]
struct FlowJson {
    from: String,
    to: String,
    keys: u64,
}

async fn simulate(context: &mut Context, arguments: SimulateArguments) -> Outcome {
    let SimulateArguments { service, keys, add, remove } = arguments;
    if add.is_empty() && remove.is_empty() {
        return Err(Failure::usage("nothing to simulate: specify --add or --remove"));
    }
    let text = read_text(&keys)?;
    let hashes: Vec<u64> = text.lines().map(str::trim).filter(|key| !key.is_empty()).map(hash_key).collect();
    if hashes.is_empty() {
        return Err(Failure::usage(format!("{}: no keys found; write one key per line", keys.display())));
    }
    let response = read(context, &service, 0).await?;
    let ring = build(&response);
    let mut after: BTreeMap<_, Member> =
        ring.members().iter().map(|member| (member.id.clone(), member.clone())).collect();
    for id in &remove {
        if after.remove(id.as_str()).is_none() {
            return Err(Failure::not_found(format!("{service} has no instance {id} on its hash ring")));
        }
    }
    let hashes_ids = response.members.iter().any(|member| !member.hash_key.is_empty());
    for member in add {
        let key = if hashes_ids { member.id.clone() } else { member.key };
        after.insert(member.id.clone(), Member { key, ..member });
    }
    let after: Vec<Member> = after.into_values().collect();
    let mut plan = Vec::new();
    let mut algorithms = Vec::new();
    for algorithm in Algorithm::ALL {
        let place = |members: &[Member]| -> Box<dyn Placement> {
            match algorithm {
                Algorithm::Ring => Box::new(ring.update(members.to_vec())),
                _ => algorithm.build(members.to_vec(), ring.sizing()),
            }
        };
        let (old, new) = (place(ring.members()), place(&after));
        let moved = movement(&*old, &*new, &hashes);
        algorithms.push(ComparisonJson {
            algorithm: algorithm.name(),
            moved: moved.moved,
            moved_between_stayers: moved.moved_between_stayers,
            peak_to_mean_before: spread(&*old, &hashes).peak_to_mean,
            peak_to_mean_after: spread(&*new, &hashes).peak_to_mean,
        });
        if algorithm == Algorithm::Ring {
            let flow = |((from, to), keys): (&(std::sync::Arc<str>, std::sync::Arc<str>), &u64)| FlowJson {
                from: from.to_string(),
                to: to.to_string(),
                keys: *keys,
            };
            plan = moved.flows.iter().map(flow).collect();
        }
    }
    let document = SimulationJson {
        service: service.to_string(),
        version: response.version,
        keys: hashes.len() as u64,
        algorithms,
        plan,
    };
    context.output.show(&document, |style| {
        let part = |moved: u64| format!("{:.1} %", 100.0 * moved as f64 / document.keys.max(1) as f64);
        let mut table =
            Table::new(&["ALGORITHM", "MOVED", "SHARE", "UNNECESSARY", "PEAK/MEAN BEFORE", "AFTER"]);
        for row in &document.algorithms {
            table.row(vec![
                Cell::text(row.algorithm),
                Cell::number(row.moved),
                Cell::number(part(row.moved)),
                Cell::number(row.moved_between_stayers),
                Cell::number(format!("{:.2}", row.peak_to_mean_before)),
                Cell::number(format!("{:.2}", row.peak_to_mean_after)),
            ]);
        }
        let mut text = table.render(style);
        let mut flows = Table::new(&["FROM", "TO", "KEYS"]);
        for flow in &document.plan {
            flows.row(vec![Cell::text(&flow.from), Cell::text(&flow.to), Cell::number(flow.keys)]);
        }
        if !document.plan.is_empty() {
            text += "\n";
            text += &flows.render(style);
        }
        text
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_parsed() {
        let member = parse_member("d=10.0.0.4:8080*3").expect("parses");
        assert_eq!((&*member.id, &*member.key, member.weight), ("d", "10.0.0.4:8080", 3));
        assert_eq!(parse_member("d=[::1]:80").expect("parses").weight, 1);
        for bad in ["", "d", "d=", "=a:1", "d=a:1*x", "d=a"] {
            assert!(parse_member(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn the_locally_built_ring_matches_the_server_ring() {
        for sizing in [Sizing::default(), Sizing::Fixed(RingSize { min: 1000, max: 2000 })] {
            let members = [Member::new("a", "10.0.0.1:80", 1), Member::new("b", "10.0.0.2:80", 3)];
            let ring = Ring::new(members, sizing);
            let response = v1::GetRingResponse {
                min_ring_size: ring.size().min,
                max_ring_size: ring.size().max,
                members: ring
                    .members()
                    .iter()
                    .map(|member| v1::RingMember {
                        instance_id: member.id.to_string(),
                        endpoint: member.key.to_string(),
                        weight: member.weight,
                        ..Default::default()
                    })
                    .collect(),
                ..Default::default()
            };
            assert!(build(&response) == ring);
            assert_eq!(build(&response).sizing(), sizing);
        }
    }
}
