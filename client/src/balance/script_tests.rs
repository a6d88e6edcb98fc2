//! Runs the scripts in `client/balancing`, as the Go and Java libraries do. Their README describes the steps.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use quorate_core::registry::policy::{CircuitBreaker, Split};
use quorate_core::registry::routing::{Pool, RoutingTable, Tier};
use quorate_core::registry::{Balancing, Policy};
use tonic::Code;

use super::call::InFlight;
use super::queue::{Query, Queue, Ticket};
use super::selection::{Locale, Selection};
use super::target::{Connections, Targets};
use super::tests::Fixture;
use crate::registry::{Instance, Service};

#[tokio::test(start_paused = true)]
async fn the_shared_scripts_pass() {
    for (directory, sees_connections) in [("balancing", true), ("balancing/picks", false)] {
        let files = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).read_dir().expect("it exists");
        let paths = files.map(|file| file.expect("it is readable").path());
        let scripts = Vec::from_iter(paths.filter(|path| path.extension().is_some_and(|end| end == "txt")));
        assert!(!scripts.is_empty());
        for path in scripts {
            let text = std::fs::read_to_string(&path).expect("it is readable");
            let (setup, steps) = text.split_once("\nopen\n").expect("the setup ends");
            let mut player = Player::new(service_of(setup), sees_connections);
            for line in steps.lines().filter(|line| !line.starts_with('#')) {
                println!("{}: {line}", path.display());
                let (step, expected) = line.split_once(" -> ").unwrap_or((line, ""));
                player.play(step, expected).await;
            }
        }
    }
}

fn number<T: std::str::FromStr<Err: std::fmt::Debug>>(word: &str) -> T {
    word.parse().expect("the word is a number")
}

fn service_of(setup: &str) -> Arc<Service> {
    let mut policy = Policy::default();
    let mut instances = Vec::new();
    let mut tiers = Vec::new();
    for line in setup.lines() {
        match Vec::from_iter(line.split(' '))[..] {
            ["balancing", name] => {
                policy.balancing = Balancing::from_name(name).expect("the algorithm exists")
            }
            ["breaker", requests, pending] => {
                policy.circuit_breaker =
                    Some(CircuitBreaker { requests: number(requests), pending: number(pending) });
            }
            ["split", ref parts @ ..] => {
                let parts = parts.iter().filter_map(|part| part.split_once('='));
                policy.split = parts
                    .map(|(name, weight)| Split { version: name.into(), weight: number(weight) })
                    .collect();
            }
            ["instance", id, release, priority, ref load @ ..] => instances.push(Instance {
                version: release.into(),
                priority: number(priority),
                load: load.first().copied().map(number),
                ..Instance::new(id, format!("10.0.0.{}", instances.len() + 1), 80)
            }),
            ["tier", ..] => tiers.push(line),
            _ => panic!("unknown step: {line}"),
        }
    }
    let service = Fixture::new(policy.clone(), instances).service;
    let table = RoutingTable::new(&service, &policy, &[], &Locale::default());
    let describe = |tier: &Tier| {
        let member = table.groups.iter().position(|group| tier.groups.contains(group));
        let priority = service.entries()[member.expect("no tier is empty")].instance.priority;
        let pool = |pool: &Pool| {
            pool.release.as_ref().map_or("all".into(), |name| format!("{name}={}", pool.weight))
        };
        format!("tier {priority} {}", Vec::from_iter(tier.pools.iter().map(pool)).join(" "))
    };
    assert_eq!(Vec::from_iter(table.rules[0].tiers.iter().map(describe)), tiers);
    service
}

struct Player {
    service: Arc<Service>,
    targets: Targets,
    current: Arc<ArcSwap<Selection>>,
    queue: Arc<Queue>,
    running: BTreeMap<String, InFlight>,
    waiting: BTreeMap<String, Ticket>,
}

impl Player {
    fn new(service: Arc<Service>, sees_connections: bool) -> Player {
        let mut targets = Targets::new(Connections::External, Arc::default(), Arc::default());
        targets.sees_connections = sees_connections;
        let current =
            Arc::new(ArcSwap::from_pointee(targets.select(&service, None, &Locale::default(), None)));
        let queue = Queue::new(current.clone());
        Player { service, targets, current, queue, running: BTreeMap::new(), waiting: BTreeMap::new() }
    }

    async fn play(&mut self, step: &str, expected: &str) {
        let query = Query { path: "/", headers: &http::HeaderMap::new(), hash: None, tried: &[] };
        match Vec::from_iter(step.split(' '))[..] {
            ["wait", millis] => tokio::time::advance(Duration::from_millis(number(millis))).await,
            [verb @ ("refuse" | "accept"), id] => self.targets.get(id).set_reachable(verb == "accept"),
            ["calls", id, count, outcome] => {
                (0..number::<u32>(count)).for_each(|_| end(InFlight::new(self.targets.get(id)), outcome));
            }
            ["begin", call, id] => {
                drop(self.running.insert(call.into(), InFlight::new(self.targets.get(id))))
            }
            ["respond", call] => self.running.get_mut(call).expect("the call runs").responded(),
            ["end", call, outcome] => end(self.running.remove(call).expect("the call runs"), outcome),
            ["cancel", call] => drop(self.waiting.remove(call)),
            ["pick", call] => assert_eq!(self.pick(call, query), expected),
            ["attempts", count] => {
                (0..50).for_each(|_| assert_eq!(self.attempts(number(count), query), expected))
            }
            ["shares"] => self.check_shares(expected),
            _ => panic!("unknown step: {step}"),
        }
        self.current.store(Arc::new(self.targets.select(&self.service, None, &Locale::default(), None)));
    }

    fn pick(&mut self, call: &str, query: Query<'_>) -> String {
        let pick = match self.waiting.get_mut(call) {
            Some(ticket) => {
                self.queue.serve();
                ticket.pick.try_recv().ok()
            }
            None => self.queue.try_pick(query),
        };
        let Some(pick) = pick else {
            self.waiting.entry(call.into()).or_insert_with(|| self.queue.join(query));
            return "waits".into();
        };
        self.running.insert(call.into(), pick.request);
        pick.entry.instance.id.clone()
    }

    fn attempts(&self, count: usize, query: Query<'_>) -> String {
        let mut tried = Vec::new();
        for _ in 0..count {
            let pick =
                self.queue.try_pick(Query { tried: &tried, ..query }).expect("an instance is available");
            tried.push(pick.entry.instance.id.clone());
        }
        tried.sort();
        tried.join(" ")
    }

    fn check_shares(&self, expected: &str) {
        let counts = super::tests::shares(&self.current.load(), 10_000);
        for (entry, percent) in self.service.entries().iter().zip(expected.split(' ')) {
            let due = 100 * number::<usize>(percent);
            let count = counts.get(&entry.instance.id).unwrap_or(&0);
            assert!(count.abs_diff(due) <= due.min(300), "{counts:?}");
        }
    }
}

fn end(request: InFlight, outcome: &str) {
    match outcome {
        "ok" => request.finish(Code::Ok),
        "failed" => request.finish(Code::Unavailable),
        _ => assert_eq!(outcome, "none"),
    }
}
