//! Converts a service's consistent hash ring, and the options and warnings that concern it.

use quorate_core::registry::ownership::Warning;
use quorate_core::registry::shards::{Shard, ShardMap, ShardPlacement, shard_key};
use quorate_core::registry::{KeyOptions, PointsPerWeight, RingKey, Service, Status};
use quorate_core::ring::Placement;

use crate::v1;

/// The maximum number of moves that a summary of shards lists.
const MOVES_MAX: usize = 1000;

/// Returns the parameters and members that a client needs to build the ring of `service`.
pub fn ring(service: &Service) -> v1::GetRingResponse {
    let current = service.ring();
    let policy = service.policy();
    let members = current.ring.members().iter().zip(current.ring.shares()).enumerate();
    let members = members.map(|(index, (member, share))| v1::RingMember {
        instance_id: member.id.to_string(),
        endpoint: current.entries[index].instance.endpoint(&policy.port),
        hash_key: service.hash_key(&current.entries[index]).unwrap_or_default().into(),
        weight: member.weight,
        points: current.ring.points_of(index),
        share_millionths: (share * 1e6).round() as u32,
    });
    let draining = service.entries().iter().filter(|entry| entry.instance.status() == Status::Draining);
    v1::GetRingResponse {
        version: service.version().0,
        min_ring_size: current.ring.size().min,
        max_ring_size: current.ring.size().max,
        members: members.collect(),
        points: current.ring.len() as u64,
        points_max: policy.ring_points_max,
        points_per_weight: current.ring.points_per_weight().unwrap_or(0),
        warnings: Vec::new(),
        shards: None,
        panicking: current.is_panicking,
        draining: draining.map(|entry| entry.instance.id.clone()).collect(),
    }
}

impl From<&ShardMap> for v1::ShardSummary {
    fn from(map: &ShardMap) -> v1::ShardSummary {
        let summary = map.summary();
        let holders = summary.held.into_iter();
        let placement = match map.placement() {
            ShardPlacement::Even => v1::ShardPlacement::Even,
            _ => v1::ShardPlacement::Ring,
        };
        v1::ShardSummary {
            placement: placement.into(),
            loading: summary.attempts.keys().map(ToString::to_string).collect(),
            passed_over: Vec::new(),
            failed_loads: map
                .table()
                .failed_attempts()
                .map(|(id, (attempt, _))| (id.to_string(), attempt.failures))
                .collect(),
            count: map.count(),
            holders: holders
                .map(|(id, shards)| v1::ShardHolder { instance_id: id.to_string(), shards })
                .collect(),
            unheld: summary.unheld,
            moving: summary.moves.len() as u32,
            moves: summary.moves.iter().take(MOVES_MAX).map(Into::into).collect(),
        }
    }
}

impl From<&Shard> for v1::Shard {
    fn from(shard: &Shard) -> v1::Shard {
        v1::Shard {
            number: shard.number,
            ring_key: shard_key(shard.number),
            holder_id: shard.holder.as_ref().map(|holder| holder.id.to_string()).unwrap_or_default(),
            token: shard.holder.as_ref().map_or(0, |holder| holder.token.0),
            moving_to: shard.moving_to.as_ref().map(|entry| entry.instance.id.clone()).unwrap_or_default(),
        }
    }
}

impl From<&Warning> for v1::OwnershipWarning {
    fn from((cause, message): &Warning) -> v1::OwnershipWarning {
        v1::OwnershipWarning { cause: cause.name().into(), message: message.clone() }
    }
}

impl From<KeyOptions> for v1::KeyOptions {
    fn from(keys: KeyOptions) -> v1::KeyOptions {
        let current = (keys.points_per_weight == PointsPerWeight::Current).then_some(0);
        let ring_key = if keys.ring_key == RingKey::Id { v1::RingKey::Id } else { v1::RingKey::Address };
        v1::KeyOptions {
            ring_key: Some(ring_key.into()),
            failover: keys.failover,
            points_per_weight: keys.points_per_weight.fixed().or(current),
        }
    }
}

impl From<v1::KeyOptions> for KeyOptions {
    fn from(wire: v1::KeyOptions) -> KeyOptions {
        let points = match wire.points_per_weight {
            None => PointsPerWeight::Automatic,
            Some(0) => PointsPerWeight::Current,
            Some(points) => PointsPerWeight::Fixed(points),
        };
        let ring_key = if wire.ring_key() == v1::RingKey::Id { RingKey::Id } else { RingKey::Address };
        KeyOptions::default()
            .with_failover(wire.failover)
            .with_points_per_weight(points)
            .with_ring_key(ring_key)
    }
}
