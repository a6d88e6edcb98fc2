//! Tests the health check scheduler in simulated time. The scheduler's updates are applied to an in-memory
//! service registry.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_coordination::outages::Outage;
use quorate_core::id::Zxid;
use quorate_core::registry::{Catalog, CheckState, Health, HealthCheck, Instance, Mode, Probe};
use quorate_core::tree::znode::Stat;
use tokio::time::Instant;

use super::probe_queue::ProbeQueue;
use super::scheduler::{DueProbe, Scheduler, Update, jitter};
use super::*;

/// A scheduler, and the registry that it writes to.
struct Fixture {
    scheduler: Scheduler,
    catalog: Catalog,
    now: Instant,
    /// The instances whose probes fail.
    down: Vec<&'static str>,
    /// Whether the cluster rejects all writes.
    is_overloaded: bool,
    probes: usize,
    writes: usize,
}

/// Returns the key of an instance. Its service is the first letter of its id.
fn key(id: &str) -> InstanceKey {
    (id[..1].parse().expect("a valid name"), id.into())
}

fn check(probe: Probe, remove_after_ms: u32) -> HealthCheck {
    let mut check = HealthCheck::new("c", probe);
    (check.interval_ms, check.timeout_ms, check.remove_after_ms) = (1000, 1000, remove_after_ms);
    check
}

fn checked(id: &str, check: HealthCheck) -> Instance {
    let mut instance = Instance::new(id, "10.0.0.1", 80);
    instance.set_checks(&[check]);
    instance.init_health(None);
    instance
}

impl Fixture {
    fn new(instances: impl IntoIterator<Item = Instance>) -> Fixture {
        let (scheduler, catalog) = (Scheduler::default(), Catalog::default());
        let mut fixture = Fixture {
            scheduler,
            catalog,
            now: Instant::now(),
            down: Vec::new(),
            is_overloaded: false,
            probes: 0,
            writes: 0,
        };
        instances.into_iter().for_each(|instance| fixture.put(&instance));
        fixture
    }

    /// Creates passing instances that are removed after being critical for five seconds.
    fn passing(ids: &[&str]) -> Fixture {
        let mut fixture = Fixture::new(ids.iter().map(|id| checked(id, check(Probe::Tcp, 5000))));
        fixture.run(3);
        assert!(fixture.healths().values().all(|health| *health == Health::Passing));
        fixture
    }

    fn put(&mut self, instance: &Instance) {
        let stat = Stat { czxid: Zxid(1), mzxid: Zxid(self.catalog.zxid().0 + 1), ..Stat::default() };
        self.catalog.put(&key(&instance.id).0.instance_path(&instance.id), Some(&instance.encode()), &stat);
        self.sync();
    }

    fn sync(&mut self) {
        self.catalog.settle();
        self.scheduler.sync(&self.catalog.services().cloned().collect::<Vec<_>>(), self.now);
    }

    fn instance(&self, id: &str) -> Instance {
        let entry = self.catalog.service(&key(id).0).and_then(|service| service.entry(id));
        entry.expect("the instance is registered").instance.clone()
    }

    fn healths(&self) -> BTreeMap<String, Health> {
        let entries = self.catalog.services().flat_map(|service| service.entries());
        entries.map(|entry| (entry.instance.id.clone(), entry.instance.health)).collect()
    }

    fn ids(&self) -> String {
        self.healths().into_keys().collect::<Vec<_>>().join(" ")
    }

    fn run(&mut self, seconds: u32) {
        for _ in 0..2 * seconds {
            self.now += Duration::from_millis(500);
            self.scheduler.queue_overdue(self.now);
            self.scheduler.expire_checks(self.now, self.now);
            while let Some(probe) = self.scheduler.next_probe(self.now) {
                self.respond(&probe);
            }
            while let Some((key, update)) = self.scheduler.next_update() {
                self.write(&key, update);
            }
        }
    }

    fn respond(&mut self, probe: &DueProbe) {
        let result = match self.down.contains(&probe.key.1.as_str()) {
            true => ProbeResult::Failed("refused".into()),
            false => ProbeResult::Healthy("connected".into()),
        };
        self.probes += 1;
        self.scheduler.record_result(probe, &result, self.now);
    }

    fn write(&mut self, key: &InstanceKey, update: Update) {
        self.writes += 1;
        match update {
            _ if self.is_overloaded => self.scheduler.back_off(self.now),
            Update::States(_, states) => {
                let mut instance = self.instance(&key.1);
                if !states.is_empty() {
                    instance.set_checks(&states);
                }
                instance.withhold_until_passing();
                self.put(&instance);
            }
            Update::Departure(_, departure) => {
                let mut instance = self.instance(&key.1);
                instance.set_departure(departure);
                self.put(&instance);
            }
            Update::Removal(_) => {
                self.catalog.remove(&key.0.instance_path(&key.1), Zxid(self.catalog.zxid().0 + 1));
                self.sync();
            }
        }
        self.scheduler.finish_update(key);
    }

    fn heartbeat(&mut self, id: &str) {
        self.scheduler.record_heartbeat(&key(id), "c", CheckState::new(Health::Passing, "ok"), self.now);
    }
}

#[test]
fn health_changes_after_enough_consecutive_results() {
    let (mut check, mut results) = (check(Probe::Tcp, 0), tracked::ConsecutiveResults::default());
    let mut changes = String::new();
    // With rise 2 and fall 3: + is a success, - a failure, w a warning and s a skipped probe.
    for symbol in "+-++--+w+-s-s--".chars() {
        let result = match symbol {
            '+' => ProbeResult::Healthy(String::new()),
            'w' => ProbeResult::Degraded(String::new()),
            '-' => ProbeResult::Failed(String::new()),
            _ => ProbeResult::Skipped,
        };
        let is_change = results.count(&check, &result);
        if is_change {
            check.state = result.state().expect("a skipped probe changes nothing");
        }
        changes.push(if is_change { symbol } else { '.' });
    }
    assert_eq!(changes, "...+...w+....-.");
}

#[test]
fn an_instance_that_has_never_passed_is_withheld_once() {
    let mut fixture = Fixture::new([checked("a1", check(Probe::Tcp, 0))]);
    fixture.down = vec!["a1"];
    fixture.run(60);
    assert!(fixture.instance("a1").is_withheld());
    assert_eq!(fixture.writes, 1);
}

#[test]
fn changes_of_the_record_neither_multiply_checks_nor_extend_a_drain() {
    let mut fixture = Fixture::passing(&["a1"]);
    let draining = Instance { mode: Mode::Draining { window_ms: 10_000 }, ..fixture.instance("a1") };
    fixture.probes = 0;
    for second in 0..10 {
        assert_eq!(fixture.ids(), "a1");
        fixture.put(&Instance { load: Some(second), ..draining.clone() });
        fixture.run(1);
    }
    assert_eq!(fixture.ids(), "");
    assert!((9..=12).contains(&fixture.probes), "{} probes", fixture.probes);
}

#[test]
fn rejected_updates_are_retried_with_a_backoff() {
    let mut fixture = Fixture::passing(&["a1", "a2"]);
    fixture.put(&Instance { mode: Mode::Draining { window_ms: 1 }, ..fixture.instance("a2") });
    (fixture.down, fixture.is_overloaded, fixture.writes) = (vec!["a1"], true, 0);
    fixture.run(20);
    assert_eq!((fixture.writes, fixture.instance("a1").health), (20, Health::Passing));
    fixture.is_overloaded = false;
    fixture.run(3);
    assert_eq!(fixture.healths(), BTreeMap::from([("a1".to_owned(), Health::Critical)]));
}

#[test]
fn a_result_for_an_earlier_address_is_ignored() {
    let mut fixture = Fixture::new([checked("a1", check(Probe::Tcp, 0))]);
    let probe = fixture.scheduler.next_probe(fixture.now + Duration::from_secs(1)).expect("a probe is due");
    fixture.put(&Instance { address: "10.0.0.2".into(), ..fixture.instance("a1") });
    (0..5).for_each(|_| fixture.respond(&probe));
    assert_eq!(fixture.scheduler.next_update(), None);
}

#[test]
fn maintenance_prevents_removal_and_resets_its_timer() {
    let mut fixture = Fixture::passing(&["a1"]);
    fixture.down = vec!["a1"];
    fixture.run(5);
    fixture.put(&Instance { mode: Mode::Maintenance, ..fixture.instance("a1") });
    fixture.run(60);
    fixture.put(&Instance { mode: Mode::Serving, ..fixture.instance("a1") });
    fixture.run(4);
    assert_eq!(fixture.ids(), "a1");
    fixture.run(2);
    assert_eq!(fixture.ids(), "");
}

#[test]
fn scans_skip_failing_instances_that_are_never_removed() {
    let mut fixture =
        Fixture::new([checked("a1", check(Probe::Tcp, 0)), checked("a2", check(Probe::Tcp, 60_000))]);
    fixture.down = vec!["a1", "a2"];
    fixture.run(5);
    let (instances, _) = fixture.scheduler.instances(&key("a1").0).expect("the service is tracked");
    let scanned = instances.iter().filter(|(_, instance)| instance.needs_attention());
    assert_eq!(scanned.map(|(id, _)| id.as_str()).collect::<Vec<_>>(), ["a2"]);
}

#[test]
fn only_a_service_of_five_instances_has_its_own_mass_failure() {
    let (small, large) = (["a1", "a2", "a3", "a4"], ["b1", "b2", "b3", "b4", "b5"]);
    let healthy = ["c1", "c2", "c3", "c4", "c5", "c6", "c7", "c8", "c9"];
    let mut fixture = Fixture::passing(&[&small[..], &large, &healthy].concat());
    fixture.down = [&small[..], &large].concat();
    fixture.run(10);
    assert_eq!(fixture.ids(), [&large[..], &healthy].concat().join(" "));
}

#[test]
fn a_minority_of_failing_instances_is_removed() {
    let mut fixture = Fixture::passing(&["a1", "a2", "a3", "a4"]);
    fixture.down = vec!["a1", "a2"];
    fixture.run(10);
    assert_eq!(fixture.ids(), "a3 a4");
}

#[test]
fn a_mass_failure_removes_nothing_even_if_instances_recover_at_different_times() {
    for ids in [["a1", "a2", "a3"], ["a1", "b1", "c1"]] {
        let mut fixture = Fixture::passing(&ids);
        fixture.down = ids.into();
        fixture.run(3600);
        while fixture.down.pop().is_some() {
            fixture.run(2);
        }
        fixture.run(10);
        assert_eq!(fixture.ids(), ids.join(" "));
    }
}

#[test]
fn a_persistent_partial_failure_is_removed_slowly() {
    let mut fixture = Fixture::passing(&["a1", "a2", "a3", "a4", "a5", "a6"]);
    fixture.down = vec!["a1", "a2", "a3", "a4", "a5"];
    fixture.run(600);
    assert_eq!(fixture.healths().len(), 6);
    fixture.run(30);
    assert_eq!(fixture.healths().len(), 5);
    fixture.run(120);
    assert_eq!(fixture.ids(), "a6");
}

#[test]
fn a_ttl_check_expires_only_without_heartbeats() {
    let mut ttl = check(Probe::Ttl { ttl_ms: 3000 }, 0);
    ttl.initial_health = Health::Passing;
    let mut fixture = Fixture::new([checked("a1", ttl)]);
    for _ in 0..10 {
        fixture.run(2);
        fixture.heartbeat("a1");
    }
    assert_eq!((fixture.writes, fixture.probes), (0, 0));
    fixture.now += Duration::from_secs(3);
    fixture.scheduler.expire_checks(fixture.now, fixture.now);
    let (key, expiry) = fixture.scheduler.next_update().expect("the TTL has expired");
    // A heartbeat arrives while the expiry is being written.
    fixture.heartbeat("a1");
    fixture.write(&key, expiry);
    assert_eq!(fixture.instance("a1").health, Health::Critical);
    fixture.run(1);
    assert_eq!(fixture.instance("a1").health, Health::Passing);
}

#[test]
fn repeated_outages_delay_the_expiry_and_removal_of_a_ttl_check_but_do_not_prevent_them() {
    let mut ttl = check(Probe::Ttl { ttl_ms: 5000 }, 4000);
    ttl.initial_health = Health::Passing;
    let mut fixture = Fixture::new([checked("a1", ttl)]);
    fixture.run(4);
    let (passing, critical) = (Some(Health::Passing), Some(Health::Critical));
    for expected in [passing, passing, critical, critical, None] {
        let length = Duration::from_secs(60);
        fixture.now += length;
        fixture.scheduler.postpone(Outage { end: fixture.now, length });
        fixture.run(2);
        assert_eq!(fixture.healths().get("a1").copied(), expected);
    }
}

#[test]
fn the_removal_timer_of_a_ttl_check_starts_at_its_first_expiry() {
    let mut fixture = Fixture::new([checked("a1", check(Probe::Ttl { ttl_ms: 10_000 }, 2000))]);
    fixture.run(11);
    assert_eq!(fixture.ids(), "a1");
    fixture.run(2);
    assert_eq!(fixture.ids(), "");
}

#[test]
fn hung_probes_leave_slots_for_other_services_and_namespaces() {
    let mut fixture = Fixture::new([checked("a1", check(Probe::Tcp, 0))]);
    let now = fixture.now + Duration::from_secs(1);
    let template = fixture.scheduler.next_probe(now).expect("a probe is due");
    let mut queue = ProbeQueue::new(90);
    // Queues two rounds of a service's probes, and returns how many start. None of them ends.
    let mut started = |service: &str, instances: usize| {
        for number in (0..instances).chain(0..instances) {
            let key = (service.parse().expect("a valid name"), number.to_string());
            queue.push(DueProbe { key, ..template.clone() }, now);
        }
        std::iter::from_fn(|| queue.start(now)).count()
    };
    assert_eq!(started("noisy/a", 1000), 30);
    assert_eq!(started("noisy/b", 1000), 10);
    assert_eq!(started("noisy/quiet", 1), 1);
    assert_eq!(started("other/quiet", 5), 5);
    let noisy: ServiceName = "noisy/a".parse().expect("a valid name");
    (0..30).for_each(|_| queue.finish(&noisy));
    let next = [queue.start(now), queue.start(now)].map(|probe| probe.expect("a free slot").key.0);
    assert_ne!(next[0], next[1], "waiting services take turns");
}

#[test]
fn jitter_is_uniform() {
    let mean = (0..1000).map(|number| jitter(&key("a1"), number)).sum::<f64>() / 1000.0;
    assert!((0.45..0.55).contains(&mean), "{mean}");
}
