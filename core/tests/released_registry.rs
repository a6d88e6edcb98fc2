//! Feeds arbitrary stored instances and policies, valid or not, to the registry, and compares the resulting bytes,
//! statuses and rings with those of release 0.5.0. Members and SDKs of different releases must agree on them.
//!
//! This file compiles against that release too, where `RECORD_REGISTRY=1` writes the recording.

use quorate_core::error::Error;
use quorate_core::id::{SessionId, Zxid};
use quorate_core::operations::command::{Command, Operation, Origin};
use quorate_core::registry::locality::Locale;
use quorate_core::registry::policy::Split;
use quorate_core::registry::{
    Alias, Balancing, Catalog, Check, CheckKind, CheckState, Entry, Health, HealthCheck, Import, Imported,
    Instance, Mode, Policy, Probe, Service, ServiceName, registration, source,
};
use quorate_core::ring::hash_key;
use quorate_core::tree::znode::Stat;
use serde::Serialize;

const RECORDING: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../jepsen-tests/released/0.5.0/registry.txt");
const SEEDS: u64 = 40;
const SERVICES_PER_SEED: usize = 50;

const HEALTHS: [Health; 4] = [Health::Passing, Health::Warning, Health::Critical, Health::Critical];
const MODES: [Mode; 4] = [Mode::Serving, Mode::Serving, Mode::Maintenance, Mode::Draining { window_ms: 9 }];
const REASONS: [&str; 6] = [
    "",
    "refused",
    "has not passed a check yet",
    "has not passed its checks yet",
    "has not passed its checks yet; withheld",
    "check a: has not passed a check yet",
];

/// Generates the inputs. A library's generators could change with its version, and invalidate the recording.
struct Generator(u64);

impl Generator {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = hash_key(self.0.to_le_bytes());
        (self.0 % bound as u64) as usize
    }

    fn one_in(&mut self, count: usize) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())]
    }

    fn check(&mut self) -> HealthCheck {
        let probe = if self.one_in(3) { Probe::Ttl { ttl_ms: 1000 } } else { Probe::Tcp };
        let mut check = HealthCheck::new(self.pick(&["main", "a", "A", "b"]), probe);
        check.initial_health = self.pick(&HEALTHS);
        check.state = match self.one_in(3) {
            true => CheckState::initial(check.initial_health),
            false => CheckState::new(self.pick(&HEALTHS), self.pick(&REASONS)),
        };
        check
    }

    fn checks(&mut self) -> Vec<HealthCheck> {
        (0..self.below(3)).map(|_| self.check()).collect()
    }

    fn instance(&mut self, number: usize) -> Instance {
        let mut instance = Instance::new(format!("i-{number}"), format!("10.0.0.{number}"), 80);
        if self.one_in(2) {
            instance.set_checks(&self.checks());
            instance.set_tags(&["blue", "", "3:é"][..self.below(4)]);
            instance.set_alias(self.one_in(2).then(|| Alias::new("Web", "Web_1", "host")).as_ref());
        }
        if self.one_in(3) {
            instance.check = Some(Check::new(CheckKind::Tcp));
        }
        for key in ["tags", "checks", "alias", "maintenance", "no-panic", "withheld"] {
            if self.one_in(7) {
                instance
                    .metadata
                    .insert(format!("quorate:{key}"), self.pick(&["", "[]", "{}", "1:a9:"]).into());
            }
        }
        // Full metadata leaves no room for a marker.
        let entries = self.pick(&[0, 0, 0, 0, 0, 0, 2, 63, 64, 64, 65]);
        for key in instance.metadata.len()..entries {
            instance.metadata.insert(key.to_string(), String::new());
        }
        instance.health = self.pick(&HEALTHS);
        instance.reason = self.pick(&REASONS).into();
        instance.mode = self.pick(&MODES);
        instance.weight = self.below(20) as u32;
        instance.generation = self.pick(&[0, 0, 1]);
        instance.priority = self.pick(&[0, 0, 1]);
        instance.version = self.pick(&["v1", "v2"]).into();
        instance
    }

    fn policy(&mut self) -> Policy {
        let versions = &["v1", "v2"][..self.below(3)];
        let part = |version: &&str| Split { version: (*version).into(), weight: self.below(4) as u32 };
        Policy {
            split: versions.iter().map(part).collect(),
            balancing: self.pick(&Balancing::ALL),
            ring_points_min: self.pick(&[0, 0, 16, 100]),
            ring_points_max: self.pick(&[64, 256]),
            panic_permille: self.pick(&[0, 500, 500, 1000, 1001]),
            ..Policy::default()
        }
    }

    /// Stores `record` field by field, as any client may, and sometimes damages it.
    fn store(&mut self, record: &impl Serialize) -> Vec<u8> {
        let mut bytes = postcard::to_extend(record, vec![1]).expect("serializable");
        let position = self.below(bytes.len());
        match self.below(20) {
            0 => bytes.truncate(position),
            1 => bytes[position] ^= 1 << self.below(8),
            _ => {}
        }
        bytes
    }
}

/// A running hash of results.
#[derive(Default)]
struct Digest(u64);

impl Digest {
    fn add(&mut self, value: impl Serialize) {
        self.0 = hash_key(postcard::to_extend(&(self.0, value), Vec::new()).expect("serializable"));
    }

    fn add_instance(&mut self, instance: &Instance) {
        self.add((instance, &instance.encode()[..], instance.status().name(), instance.checks()));
        self.add((instance.is_withheld(), instance.is_in_rotation()));
        self.add((instance.has_never_passed(), instance.awaits_withholding(), instance.maintenance_reason()));
    }

    fn add_write(&mut self, write: Result<Operation, Error>) {
        let command = |operation| Command { origin: Origin::Internal, identities: [].into(), operation };
        self.add(write.map(|operation| command(operation).encoded().to_vec()).map_err(|error| error.kind));
    }
}

fn arbitrary_service(generator: &mut Generator) -> std::sync::Arc<Service> {
    let name: ServiceName = "web".parse().expect("a valid name");
    let mut catalog = Catalog::default();
    let stat =
        Stat { mzxid: Zxid(1), ephemeral_owner: SessionId(generator.pick(&[0, 7])), ..Stat::default() };
    for number in 0..generator.below(8) {
        let instance = generator.instance(number);
        catalog.put(&name.instance_path(&instance.id), Some(&generator.store(&instance)), &stat);
    }
    let imported = Imported { instance: generator.instance(9), registered: 1, changed: 1 };
    let import = Import { instances: vec![imported], ..Import::default() };
    match generator.below(3) {
        0 => catalog.put(&name.import_path("west"), Some(&generator.store(&import)), &stat),
        1 => catalog.put(&name.import_path("west"), Some(&import.encode()), &stat),
        _ => {}
    }
    let policy = generator.policy();
    catalog.put(&name.policy_path(), Some(&generator.store(&policy)), &stat);
    catalog.settle().remove(0)
}

fn add_changes(digest: &mut Digest, generator: &mut Generator, service: &ServiceName, entry: &Entry) {
    let mut instance = entry.instance.clone();
    for _ in 0..3 {
        match generator.below(6) {
            0 => instance.set_checks(&generator.checks()),
            1 => instance.init_health(generator.one_in(2).then_some(&entry.instance)),
            2 => digest.add(instance.withhold_until_passing()),
            3 => instance.set_mode(generator.pick(&MODES), generator.pick(&REASONS)),
            4 => instance.set_allows_panic(generator.one_in(2)),
            _ => instance.generation += 1,
        }
        digest.add_instance(&instance);
    }
    digest.add(registration::is_status_change(
        &entry.path(service),
        &entry.instance.encode(),
        &instance.encode(),
    ));
    digest.add_write(registration::register(service, &instance, Some(SessionId(7)), Some(entry)));
    let has_marker = generator.one_in(2);
    let is_persistent = entry.owner == SessionId(0) && source::of(&entry.instance).is_none();
    if is_persistent && !has_marker && instance.mode == Mode::Maintenance {
        // Today's write has a second step, for a maintenance node. The record must still be the same.
        digest.add_write(registration::change(service, entry, &instance));
    } else {
        digest.add_write(registration::change_mode(service, entry, &instance, has_marker));
    }
}

fn add_traffic(digest: &mut Digest, service: &Service) {
    let ring = service.ring();
    digest.add(ring.is_panicking);
    for key in 0..16 {
        digest.add(Vec::from_iter(ring.locate(&[key], 2).iter().map(|entry| &entry.instance.id)));
        digest.add(service.handing_over(hash_key([key])).map(|entry| &entry.instance.id));
    }
    let selection = service.select(&service.policy(), &Locale::default(), service.entries(), |_| true);
    digest.add(Vec::from_iter(selection.entries().map(|entry| &entry.instance.id)));
    digest.add(Vec::from_iter(service.candidates().iter().map(|entry| &entry.instance.id)));
}

/// Returns the seed's line of the recording.
fn results(seed: u64) -> String {
    let mut generator = Generator(seed);
    let [mut records, mut changes, mut traffic] = <[Digest; 3]>::default();
    let mut readable = 0;
    let mut unreadable = 0;
    for _ in 0..SERVICES_PER_SEED {
        let service = arbitrary_service(&mut generator);
        readable += service.entries().len();
        unreadable += service.unreadable();
        records.add(service.policy_entry().map(|entry| entry.policy.encode().to_vec()));
        for entry in service.parsed_entries() {
            records.add_instance(&entry.instance);
            records.add((entry.tags(), entry.checks(), entry.alias()));
            add_changes(&mut changes, &mut generator, service.name(), entry);
        }
        add_traffic(&mut traffic, &service);
    }
    format!(
        "seed={seed} readable={readable} unreadable={unreadable} records={:016x} changes={:016x} traffic={:016x}",
        records.0, changes.0, traffic.0
    )
}

#[test]
fn arbitrary_records_give_the_released_bytes_statuses_and_rings() {
    let lines: Vec<String> = (0..SEEDS).map(results).collect();
    if std::env::var_os("RECORD_REGISTRY").is_some() {
        std::fs::write(RECORDING, lines.join("\n") + "\n").expect("the recording is writable");
    }
    let recording = std::fs::read_to_string(RECORDING).expect("the recording exists");
    let mut recorded = recording.lines();
    for line in &lines {
        assert_eq!(Some(line.as_str()), recorded.next());
    }
}
