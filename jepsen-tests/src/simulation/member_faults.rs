//! Faults of one member, each with its own duration. They affect only that member's process, disk and links,
//! so they can overlap, and can stay while the other members are healed.

use std::time::Duration;

use super::chaos::{Action, Chaos};
use super::disk_latency::DiskFault;
use super::incarnation::Node;
use super::link_faults::{LinkChange, Port};
use super::workload::write_bytes;

/// A gradual fault grows in this many equal steps, and fades in as many.
const STEPS: u32 = 8;

/// A kind of fault. The seed determines its severity, and which of the member's links it affects.
#[derive(Clone, Copy, Debug)]
pub enum MemberFault {
    /// The process is down.
    Crash,
    /// Links deliver nothing.
    Cut,
    /// A firewall blocks connections.
    ClosedPort,
    /// The links have a low bandwidth, and a burst of large writes builds a backlog.
    Lag,
    /// The delay of links grows and fades.
    SlowLinks,
    /// The sync time grows and fades.
    SlowDisk,
    /// Syncs do not complete.
    StalledDisk,
    /// The process runs only in short bursts.
    Starvation,
}

impl MemberFault {
    /// Draws a kind of fault.
    pub fn draw(random: &mut fastrand::Rng) -> MemberFault {
        match random.u32(..14) {
            0..2 => MemberFault::Crash,
            2..4 => MemberFault::Cut,
            4..6 => MemberFault::ClosedPort,
            6..8 => MemberFault::Lag,
            8 => MemberFault::SlowLinks,
            9 => MemberFault::SlowDisk,
            10..12 => MemberFault::StalledDisk,
            _ => MemberFault::Starvation,
        }
    }

    /// Injects the fault at the host with index `host`. It stays at full strength for `duration`.
    pub fn inject(self, chaos: &mut Chaos, host: usize, duration: Duration) {
        chaos.record_fault(self.name());
        match self {
            MemberFault::Crash => {
                chaos.hosts[host].crash();
                chaos.schedule_after(duration, Action::Start(host));
            }
            MemberFault::Cut => {
                for (from, to) in draw_links(chaos, host) {
                    chaos.network.cut(from, to);
                    chaos.schedule_after(duration, Action::HealInbound(to, from));
                }
            }
            MemberFault::ClosedPort => {
                let port = [Port::RefusesNew, Port::Refuses, Port::Drops][chaos.random.usize(..3)];
                for link in draw_links(chaos, host) {
                    chaos.network.change_link(link, LinkChange::Port(port));
                    chaos.schedule_after(duration, Action::Link(link, LinkChange::Port(Port::Open)));
                }
            }
            MemberFault::Lag => lag(chaos, host, duration),
            MemberFault::SlowLinks => {
                let (links, peak) = (draw_links(chaos, host), chaos.pause(50, 1500));
                for (at, delay) in ramp(peak, chaos.pause(100, 1000), duration) {
                    for link in &links {
                        chaos.schedule_after(at, Action::Link(*link, LinkChange::Delay(delay)));
                    }
                }
            }
            MemberFault::SlowDisk => {
                for (at, delay) in ramp(chaos.pause(100, 3000), chaos.pause(100, 1000), duration) {
                    let fault = (!delay.is_zero()).then_some(DiskFault::Slow(delay));
                    chaos.schedule_after(at, Action::Disk(host, fault));
                }
            }
            MemberFault::StalledDisk => {
                chaos.hosts[host].set_disk_fault(Some(DiskFault::Stalled));
                chaos.schedule_after(duration, Action::Disk(host, None));
            }
            MemberFault::Starvation => {
                chaos.hosts[host].set_starved(true);
                chaos.schedule_after(duration, Action::EndStarvation(host));
            }
        }
    }

    fn name(self) -> &'static str {
        match self {
            MemberFault::Crash => "crash",
            MemberFault::Cut => "cut link",
            MemberFault::ClosedPort => "closed port",
            MemberFault::Lag => "lagging member",
            MemberFault::SlowLinks => "gradual link delay",
            MemberFault::SlowDisk => "gradual disk delay",
            MemberFault::StalledDisk => "stalled disk",
            MemberFault::Starvation => "starvation",
        }
    }
}

/// Draws the inbound links of a host, the outbound links, or both, with one peer or with all.
fn draw_links(chaos: &mut Chaos, host: usize) -> Vec<(Node, Node)> {
    let node = chaos.hosts[host].node;
    let mut peers = chaos.others(node);
    if chaos.random.u32(..4) == 0 {
        peers = chaos.random.choice(peers).into_iter().collect();
    }
    let inbound = peers.iter().map(|peer| (*peer, node));
    let outbound = peers.iter().map(|peer| (node, *peer));
    match chaos.random.u32(..3) {
        0 => inbound.collect(),
        1 => outbound.collect(),
        _ => inbound.chain(outbound).collect(),
    }
}

fn lag(chaos: &mut Chaos, host: usize, duration: Duration) {
    let (node, bandwidth) = (chaos.hosts[host].node, 1 << chaos.random.u32(12..16));
    for link in chaos.others(node).into_iter().flat_map(|peer| [(peer, node), (node, peer)]) {
        chaos.network.change_link(link, LinkChange::Bandwidth(Some(bandwidth)));
        chaos.schedule_after(duration, Action::Link(link, LinkChange::Bandwidth(None)));
    }
    let leader = chaos.leader();
    let Some(coordinator) = chaos.hosts[leader].coordinator() else { return };
    let backlog_seconds = chaos.random.u32(1..8);
    chaos.network.spawn_detached(async move {
        for _ in 0..backlog_seconds {
            write_bytes(&coordinator, bandwidth as usize).await;
        }
    });
}

/// Returns the times and values of a delay that grows to `peak`, stays there for `hold`, and fades to zero.
fn ramp(peak: Duration, step: Duration, hold: Duration) -> impl Iterator<Item = (Duration, Duration)> {
    let growing = (0..STEPS).map(move |n| (step * n, peak * (n + 1) / STEPS));
    let fading = (0..STEPS).map(move |n| (step * (STEPS - 1 + n) + hold, peak * (STEPS - 1 - n) / STEPS));
    growing.chain(fading)
}
