//! Probe clients that keep writing through the SDK. Each write, called a *change*, stores a new sequence
//! number in a znode and in a service instance's address. Other probe clients check that their streams
//! deliver the changes.
//!
//! Each member has two writing clients:
//! - The first connects only to that member.
//! - The second starts on that member but can fail over, and returns to the member between faults. It also
//!   holds a watch and a service subscription, which must survive each failover.

use std::net::Ipv4Addr;
use std::rc::Rc;
use std::time::Duration;

use quorate::registry::Instance;
use quorate::{Client, Value, WatchEvent};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::streams::OpenStream;
use super::{CHANGES, Context, POLL, Probe, SERVICE, Target};
use crate::history::Operation;
use crate::observation::Observation;

const WRITE_INTERVAL: Duration = Duration::from_millis(400);
/// The znode to which probe clients write filler data, as part of each transaction. The filler makes the
/// request larger than one network packet, so a fault that drops large packets affects every transaction. No
/// probe watches this znode, so watch events stay small.
const PADDED: &str = "/probes";
const PADDING: &[u8] = &[b' '; 2000];
/// The text that precedes a write's sequence number in the znode data that a probe client writes.
const MARKER: &str = "probe-change-";
/// The IPv4 address 10.0.0.0. A probe client encodes a write's sequence number in a service instance's
/// address by adding the number to this base.
const ADDRESS_BASE: u32 = 10 << 24;

pub(super) fn spawn(tasks: &mut JoinSet<()>, context: &Rc<Context>, target: &Target) {
    tasks.spawn_local(pinned(Probe::new(context, target, "pinned session")));
    tasks.spawn_local(roaming(
        ["session", "SDK watch", "service follower"].map(|kind| Probe::new(context, target, kind)),
    ));
}

/// Returns a service instance whose IPv4 address encodes `number`, the sequence number of a probe client's
/// write.
pub(super) fn instance(id: &str, number: u64) -> Instance {
    Instance::new(id, Ipv4Addr::from(ADDRESS_BASE + number as u32).to_string(), 80)
}

/// Decodes the sequence number that a probe client encoded in a service instance's IPv4 address.
pub(super) fn number_in_address(address: &str) -> Option<u64> {
    u32::from(address.parse::<Ipv4Addr>().ok()?).checked_sub(ADDRESS_BASE).map(u64::from)
}

/// Searches `data`, which is a znode's data or a Raft log entry, for the sequence numbers that probe clients
/// write. Returns the highest one.
pub(super) fn number_in_data(data: &[u8]) -> Option<u64> {
    let text = String::from_utf8_lossy(data);
    text.split(MARKER).skip(1).filter_map(|rest| rest.split(' ').next()?.parse().ok()).max()
}

async fn pinned(probe: Probe) {
    loop {
        if let Ok(client) = Client::builder().endpoints([probe.target.client.clone()]).connect().await {
            tokio::select! {
                () = write(&probe, &client, true) => {}
                () = record_disconnects(&probe, &client) => {}
            }
        }
        probe.set_settled(false);
        sleep(POLL).await;
    }
}

async fn roaming([probe, watcher, follower]: [Probe; 3]) {
    let is_away =
        |client: &Client| !probe.context.topology.is_faulty.get() && client.member_id().0 != probe.target.id;
    loop {
        probe.set_settled(false);
        let targets = [probe.target.clone()].into_iter().chain(probe.others());
        let Ok(client) = Client::builder().endpoints(targets.map(|target| target.client)).connect().await
        else {
            sleep(POLL).await;
            continue;
        };
        if !is_away(&client) {
            let moved = async {
                while !is_away(&client) {
                    sleep(POLL / 2).await;
                }
            };
            tokio::select! {
                () = write(&probe, &client, false) => {}
                () = record_disconnects(&probe, &client) => {}
                _ = watch(&watcher, &client) => {}
                _ = follow(&follower, &client) => {}
                () = moved => {}
            }
        }
        // `close` sends its request immediately, so the future need not be awaited.
        drop(client.close());
    }
}

async fn record_disconnects(probe: &Probe, client: &Client) {
    let mut state = client.state();
    state.mark_unchanged();
    // The session starts out connected, so any state change means that it was disconnected.
    while state.changed().await.is_ok() {
        probe.record(Observation::Disconnected { member: probe.target.id });
    }
}

/// A write in flight, recorded in the history on drop. If it was not acknowledged by then, its outcome is
/// unknown.
struct InFlight<'a> {
    probe: &'a Probe,
    write: Operation,
    is_acknowledged: bool,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let (recorder, process) = (&self.probe.context.recorder, self.probe.process);
        match self.is_acknowledged {
            true => recorder.ok(process, self.write.clone(), None),
            false => recorder.info(process, self.write.clone(), None),
        }
    }
}

/// Repeatedly writes a new sequence number to a service instance's address and to a znode, until the session
/// ends. Records each write in the history. `is_pinned` means that `client` uses only one member and cannot
/// fail over.
async fn write(probe: &Probe, client: &Client, is_pinned: bool) {
    let context = &probe.context;
    while !client.state().borrow().is_over() {
        let number = context.last_change.get() + 1;
        context.last_change.set(number);
        let write = Operation::Probe(Observation::Write { member: probe.target.id, is_pinned, number });
        context.recorder.invoke(probe.process, write.clone());
        let mut in_flight = InFlight { probe, write, is_acknowledged: false };
        let instance = instance(&format!("writer-{}", probe.process), number);
        let data = format!("{MARKER}{number} ");
        in_flight.is_acknowledged = client.registry().register_persistent(SERVICE, instance).await.is_ok()
            && client.transaction().set(CHANGES, data).set(PADDED, PADDING).send().await.is_ok();
        probe.set_settled(in_flight.is_acknowledged);
        drop(in_flight);
        sleep(WRITE_INTERVAL).await;
    }
}

async fn watch(probe: &Probe, client: &Client) -> Option<()> {
    let mut watch = client.watch(CHANGES).with_value().await.ok()?;
    let mut stream = OpenStream::new(probe);
    loop {
        let data = match stream.check(watch.next().await.transpose())? {
            WatchEvent::Node(quorate::NodeEvent { value: Some(Value::Kept(data)), .. }) => data,
            _ => stream.check(client.get(CHANGES).await.map(Some))?.data,
        };
        stream.deliver(number_in_data(&data.unwrap_or_default()));
    }
}

async fn follow(probe: &Probe, client: &Client) -> Option<()> {
    let mut follower = client.registry().follow(SERVICE).await.ok()?;
    let mut stream = OpenStream::new(probe);
    let mut service = follower.current();
    loop {
        stream
            .deliver(service.entries().iter().filter_map(|entry| number_in_address(&entry.instance.address)));
        service = stream.check(follower.changed().await.map(Some))?;
    }
}
