//! Runs one differential test case against ZooKeeper and Quorate. A test case is a sequence of steps
//! generated from a seed. It starts and ends with an empty tree.
//!
//! Each test case can be replayed on its own. Earlier test cases leave behind only higher counters, such as
//! the root node's versions, and those counters are equal on both servers.

use super::Failure;
use super::compare::Mapping;
use super::driver::{Item, SLOTS, ServerDriver};
use super::generator::{Generator, Step};
use super::request::{Field, Request};
use super::servers::Servers;

/// The number of random steps per test case, excluding setup and cleanup.
const STEPS: usize = 150;
/// The superuser's credential.
const SUPERUSER: &[u8] = b"super:test";
/// The nodes that exist in an empty tree.
const SYSTEM_NODES: [&str; 3] = ["/zookeeper", "/zookeeper/config", "/zookeeper/quota"];

/// The result of running one test case ([`TestCase`]) against both servers.
#[derive(Debug, Default)]
pub struct TestCaseResult {
    /// The number of requests to which ZooKeeper and Quorate responded identically.
    pub requests: u64,
    /// The number of watch events that ZooKeeper and Quorate both sent.
    pub events: u64,
    /// The number of steps executed.
    pub steps: u64,
    /// The first difference between the two servers, if any.
    pub difference: Option<String>,
}

/// One test case, executed step by step against both servers.
pub struct TestCase<'a> {
    generator: Generator,
    zookeeper: ServerDriver,
    quorate: ServerDriver,
    mapping: &'a mut Mapping,
    transcript: Vec<String>,
    result: TestCaseResult,
}

/// The reason why a test case stopped early: the servers differ, or one of them failed.
enum End {
    Difference(String),
    Failure(Failure),
}

impl From<Failure> for End {
    fn from(failure: Failure) -> End {
        End::Failure(failure)
    }
}

impl<'a> TestCase<'a> {
    /// Prepares test case `number` of the series that `seed` generates, without running it.
    pub fn new(seed: u64, number: u64, servers: &Servers, mapping: &'a mut Mapping) -> TestCase<'a> {
        TestCase {
            generator: Generator::new(seed, number, servers.is_3_9()),
            zookeeper: ServerDriver::new("ZooKeeper", &servers.zookeeper),
            quorate: ServerDriver::new("Quorate", &servers.quorate),
            mapping,
            transcript: Vec::new(),
            result: TestCaseResult::default(),
        }
    }

    /// Runs the test case until it ends or the servers differ.
    pub fn execute(&mut self) -> Result<TestCaseResult, Failure> {
        match self.execute_all() {
            Ok(()) => {}
            Err(End::Difference(difference)) => self.result.difference = Some(difference),
            Err(End::Failure(failure)) => {
                self.show_transcript();
                return Err(failure);
            }
        }
        Ok(std::mem::take(&mut self.result))
    }

    /// Prints every executed step with ZooKeeper's responses.
    pub fn show_transcript(&self) {
        for line in &self.transcript {
            println!("{line}");
        }
    }

    fn execute_all(&mut self) -> Result<(), End> {
        for slot in 0..SLOTS {
            self.step(&Step::Open { slot, timeout_ms: 40_000, with_read_only: slot > 0 })?;
        }
        // Create a few nodes first. Otherwise most random paths would not exist.
        let initial_nodes = ["/a", "/b", "/a/x", "/a/y", "/b/x"];
        let requests = initial_nodes.iter().map(|path| Request::create(path)).collect();
        self.step(&Step::Batch { slot: 0, requests })?;
        for _ in 0..STEPS {
            let step = self.generator.next(&self.zookeeper.states());
            self.step(&step)?;
        }
        self.clean_up()
    }

    /// Runs one step on ZooKeeper and Quorate and compares their output. Returns what ZooKeeper sent to the
    /// session that performed the step.
    fn step(&mut self, step: &Step) -> Result<Vec<Item>, End> {
        self.transcript.push(format!("{step}"));
        let theirs = self.zookeeper.execute(step)?;
        let ours = self.quorate.execute(step)?;
        for (slot, items) in &theirs {
            self.transcript.extend(
                items
                    .iter()
                    .filter(|item| !is_fence(*slot, step, item))
                    .map(|item| format!("    {slot}: {item}")),
            );
        }
        self.result.steps += 1;
        for ((slot, theirs), (_, ours)) in theirs.iter().zip(&ours) {
            for item in theirs {
                match item {
                    Item::Reply { .. } => self.result.requests += 1,
                    Item::Event { .. } => self.result.events += 1,
                    _ => {}
                }
            }
            if let Err(difference) = self.mapping.compare(theirs, ours, step.ends_session()) {
                let list =
                    |items: &[Item]| items.iter().map(|item| format!("\n      {item}")).collect::<String>();
                return Err(End::Difference(format!(
                    "{step}\n  slot {slot}: {difference}\n    ZooKeeper returned:{}\n    Quorate returned:{}",
                    list(theirs),
                    list(ours)
                )));
            }
        }
        let own = theirs.into_iter().next().map(|(_, items)| items).unwrap_or_default();
        self.generator.learn(&own);
        Ok(own)
    }

    /// Ends all sessions and removes all nodes.
    fn clean_up(&mut self) -> Result<(), End> {
        for (slot, (is_connected, has_session)) in self.zookeeper.states().into_iter().enumerate() {
            if has_session {
                if !is_connected {
                    self.step(&Step::Resume { slot, wrong_password: false })?;
                }
                self.step(&Step::Batch { slot, requests: vec![Request::close()] })?;
            }
        }
        let slot = SLOTS - 1;
        self.step(&Step::Open { slot, timeout_ms: 40_000, with_read_only: true })?;
        self.step(&Step::Batch { slot, requests: vec![Request::auth("digest", SUPERUSER)] })?;
        self.step(&Step::Batch { slot, requests: self.generator.reset_root() })?;
        let mut to_delete = vec!["/".to_owned()];
        let mut next = 0;
        while let Some(path) = to_delete.get(next).cloned() {
            next += 1;
            let items = self.step(&Step::Batch { slot, requests: vec![Request::children(&path)] })?;
            let prefix = if path == "/" { "" } else { &path };
            for name in names(&items) {
                let child = format!("{prefix}/{name}");
                if to_delete.len() > 100_000 {
                    return Err(End::Difference(
                        "cleanup found more nodes than a test case can create".into(),
                    ));
                }
                to_delete.push(child);
            }
        }
        to_delete.retain(|path| path != "/" && !SYSTEM_NODES.contains(&path.as_str()));
        for paths in to_delete.iter().rev().collect::<Vec<_>>().chunks(20) {
            let requests = paths.iter().map(|path| Request::delete(path)).collect();
            self.step(&Step::Batch { slot, requests })?;
        }
        self.step(&Step::Batch { slot, requests: vec![Request::close()] })?;
        Ok(())
    }
}

fn is_fence(slot: usize, step: &Step, item: &Item) -> bool {
    slot != step.slot() && matches!(item, Item::Reply { .. })
}

/// Returns the child names in a getChildren response.
fn names(items: &[Item]) -> Vec<String> {
    let mut names = Vec::new();
    for item in items {
        if let Item::Reply { fields, .. } = item
            && let Some(Field::Set(children)) = fields.first()
        {
            names.extend(children.iter().flatten().filter_map(|field| match field {
                Field::Text(name) => Some(name.clone()),
                _ => None,
            }));
        }
    }
    names
}
