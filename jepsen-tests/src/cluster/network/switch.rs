//! The software switch of the virtual test network: a thread that reads frames from each host's TAP device
//! and writes them to the destination's device. It applies the faults that are set for each route (a source
//! host and a destination host), such as delay and loss.
//!
//! It reads TCP headers only to track connections. A partitioned route drops all frames, which the kernel
//! treats like an unplugged cable. The queue of delayed frames is bounded, and further frames are dropped, as
//! in a real switch.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};
use std::fs::File;
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::HARNESS;
use super::bandwidth::Uplinks;
use super::connections::{Connections, ETHERNET_BYTES};
use super::routes::Routes;

/// The longest time that a frame may be queued because of its sender's bandwidth limit. A frame that would
/// wait longer is dropped.
const BACKLOG_MAX: Duration = Duration::from_millis(50);
/// The maximum number of queued frames. Further frames are dropped.
const WAITING_MAX: usize = 20_000;
/// The longest poll timeout. The thread notices new devices and a stop request within this time.
const POLL_TIMEOUT_MAX: Duration = Duration::from_millis(20);
/// The extra delay of a reordered frame, which lets later frames overtake it.
const REORDER_DELAY: Duration = Duration::from_millis(30);
/// The size of the read buffer. It fits one frame with its header at the default MTU.
const FRAME_BYTES: usize = 2048;
/// The EtherType of IPv4. The switch drops frames of all other types.
const IPV4: [u8; 2] = [0x08, 0x00];

/// The network conditions on a route from one host to another. The default has no faults.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkConditions {
    /// Whether the route is partitioned, so that all frames are dropped.
    pub is_cut: bool,
    /// The minimum and maximum delay of a frame, in milliseconds. Delayed frames stay in order.
    pub delay_ms: (u64, u64),
    /// The share of frames that are dropped, per mille.
    pub loss_permille: u32,
    /// The share of frames that are duplicated, per mille.
    pub duplicate_permille: u32,
    /// The share of frames that are reordered, per mille.
    pub reorder_permille: u32,
    /// The maximum size of an IP packet in bytes. Larger packets are dropped.
    pub packet_bytes_max: Option<usize>,
    /// The sender's bandwidth limit. All rate-limited routes of one sender share this bandwidth.
    pub bits_per_second: Option<u64>,
}

impl NetworkConditions {
    /// Returns the conditions of a partitioned route, which drops all frames.
    pub fn cut() -> NetworkConditions {
        NetworkConditions { is_cut: true, ..NetworkConditions::default() }
    }

    /// Returns whether these conditions drop every packet of this size, because the route is partitioned or
    /// the packet is too large.
    pub(super) fn blocks(&self, packet_bytes: usize) -> bool {
        self.is_cut || self.packet_bytes_max.is_some_and(|max| packet_bytes > max)
    }
}

#[derive(Debug, Default)]
struct Shared {
    routes: Mutex<Routes>,
    taps: Mutex<Vec<(u8, Arc<File>)>>,
    connections: Mutex<Connections>,
    stop: AtomicBool,
}

/// A handle to the switch thread. Dropping it stops the thread and closes the TAP devices.
#[derive(Debug)]
pub(super) struct Switch {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

impl Switch {
    pub(super) fn start() -> std::io::Result<Switch> {
        let shared = Arc::new(Shared::default());
        let theirs = shared.clone();
        let thread = std::thread::Builder::new().name("switch".into()).spawn(move || serve(&theirs))?;
        Ok(Switch { shared, thread: Some(thread) })
    }

    pub(super) fn plug(&self, host: u8, device: File) {
        self.shared.taps.lock().push((host, Arc::new(device)));
    }

    pub(super) fn routes(&self) -> MutexGuard<'_, Routes> {
        self.shared.routes.lock()
    }

    pub(super) fn connections(&self) -> MutexGuard<'_, Connections> {
        self.shared.connections.lock()
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            eprintln!("the switch thread panicked");
        }
    }
}

/// A delayed frame: (due time, sequence number for ties, destination host, frame).
type DelayedFrame = (Instant, u64, u8, Vec<u8>);

/// The queue of delayed frames, earliest first. Frames with the same due time keep their order.
#[derive(Default)]
struct DelayQueue {
    heap: BinaryHeap<Reverse<DelayedFrame>>,
    count: u64,
    /// For each route (source host, destination host), the delivery time of the last queued frame. To
    /// preserve their order, later frames are not delivered before that time. Deliberately reordered frames
    /// do not count.
    last: HashMap<(u8, u8), Instant>,
    uplinks: Uplinks,
}

impl DelayQueue {
    fn push(&mut self, due: Instant, to: u8, frame: &[u8]) {
        if self.heap.len() < WAITING_MAX {
            self.count += 1;
            self.heap.push(Reverse((due, self.count, to, frame.to_vec())));
        }
    }
}

fn serve(shared: &Shared) {
    // On a busy machine, each member that a frame wakes would preempt this thread, and the whole network would
    // stall. On Linux, the call affects only this thread.
    if let Err(error) = rustix::process::nice(-10) {
        eprintln!("the switch runs at normal priority: {error}");
    }
    let mut random = fastrand::Rng::new();
    let mut waiting = DelayQueue::default();
    let mut frame = [0; FRAME_BYTES];
    while !shared.stop.load(Ordering::Relaxed) {
        let taps = shared.taps.lock().clone();
        let now = Instant::now();
        while let Some(Reverse((due, _, _, _))) = waiting.heap.peek()
            && *due <= now
        {
            if let Some(Reverse((_, _, to, frame))) = waiting.heap.pop() {
                deliver(&taps, to, &frame);
            }
        }
        let next = waiting.heap.peek().map(|Reverse((due, ..))| due.saturating_duration_since(now));
        let poll_timeout = next.unwrap_or(POLL_TIMEOUT_MAX).min(POLL_TIMEOUT_MAX);
        let mut ready: Vec<PollFd<'_>> =
            taps.iter().map(|(_, device)| PollFd::new(device.as_ref(), PollFlags::IN)).collect();
        let timeout = Timespec { tv_sec: 0, tv_nsec: poll_timeout.subsec_nanos().max(10_000).into() };
        if poll(&mut ready, Some(&timeout)).is_err() {
            // A signal interrupted the poll, so retry.
            continue;
        }
        let readable: Vec<bool> = ready.iter().map(|fd| !fd.revents().is_empty()).collect();
        for ((from, device), is_readable) in taps.iter().zip(readable) {
            while is_readable && let Ok(length) = device.as_ref().read(&mut frame) {
                if let Some(to) = destination(&frame[..length]) {
                    let is_between_members = *from != HARNESS && to != HARNESS;
                    if is_between_members && !shared.connections.lock().admit((*from, to), &frame[..length]) {
                        continue;
                    }
                    let conditions = shared.routes.lock().conditions((*from, to));
                    forward(&taps, &mut waiting, &mut random, conditions, (*from, to), &frame[..length]);
                }
            }
        }
    }
}

/// Returns the destination host of a unicast IPv4 frame, which is the last byte of its destination MAC
/// address.
fn destination(frame: &[u8]) -> Option<u8> {
    let is_unicast = *frame.first()? & 1 == 0;
    (frame.get(12..14)? == IPV4 && is_unicast).then_some(frame[5])
}

fn forward(
    taps: &[(u8, Arc<File>)],
    waiting: &mut DelayQueue,
    random: &mut fastrand::Rng,
    conditions: NetworkConditions,
    route: (u8, u8),
    frame: &[u8],
) {
    if conditions.blocks(frame.len() - ETHERNET_BYTES) || random.u32(..1000) < conditions.loss_permille {
        return;
    }
    let now = Instant::now();
    let (min, max) = conditions.delay_ms;
    let delay = Duration::from_millis(if max > min { random.u64(min..max) } else { min });
    let sent = match conditions.bits_per_second {
        Some(_) if waiting.uplinks.backlog(route.0, now) > BACKLOG_MAX => return,
        Some(rate) => waiting.uplinks.send(route.0, frame.len(), rate, now),
        None => now,
    };
    let mut due = sent + delay;
    if random.u32(..1000) < conditions.reorder_permille {
        due += REORDER_DELAY;
    } else {
        // Never deliver a frame before the route's previous one, even if the route's delay was just reduced.
        due = due.max(waiting.last.get(&route).copied().unwrap_or(due));
        waiting.last.insert(route, due);
    }
    let copies = 1 + usize::from(random.u32(..1000) < conditions.duplicate_permille);
    for _ in 0..copies {
        match due <= now {
            true => deliver(taps, route.1, frame),
            false => waiting.push(due, route.1, frame),
        }
    }
}

fn deliver(taps: &[(u8, Arc<File>)], to: u8, frame: &[u8]) {
    if let Some((_, device)) = taps.iter().find(|(host, _)| *host == to) {
        // If the device does not accept the frame, it is lost, as on a real network.
        let _ = device.as_ref().write(frame);
    }
}
