package routing

import (
	"slices"

	pb "quorate.invalid/quorate/quoratepb"
)

// legacyGroup is the only group of a table that is made from a ring.
const legacyGroup = 1

// ApplyRing returns the table after a response of Ring.WatchRing, for members that lack Routing.Watch. Keys go to
// their owners, and other calls go round robin, without ejection.
//
// A ring says nothing about TLS. During an upgrade, a caller can move from a newer member to an older one, so the table
// keeps what the newer one said.
func (t *Table) ApplyRing(ring *pb.GetRingResponse) *Table {
	decided := t.decided
	if !t.isLegacy && (len(t.targets) > 0 || t.Plan.GetIdentity() != nil) {
		decided = &Table{Plan: t.Plan, targets: t.targets}
	}
	tier := &pb.RoutingTier{Groups: []uint64{legacyGroup}, Pools: []*pb.RoutingPool{{Weight: 1}}}
	plan := &pb.RoutingPlan{
		Rules:  []*pb.RoutingRule{{Tiers: []*pb.RoutingTier{tier}}},
		Policy: &pb.Policy{Outlier: &pb.OutlierEjection{}},
	}
	if decided != nil {
		plan.Identity = decided.Plan.Identity
		plan.ServerName = decided.Plan.ServerName
	}
	update := &pb.WatchRoutingResponse{Version: ring.Version, Snapshot: true, Plan: plan}
	for _, member := range ring.Members {
		target := legacyTarget(decided, member.InstanceId, member.Endpoint)
		target.Group = legacyGroup
		target.HashKey = member.HashKey
		target.Rings = []*pb.RingPoints{{Ring: serviceRing, Points: member.Points}}
		update.Put = append(update.Put, target)
	}
	next := t.Apply(update)
	next.isLegacy = true
	next.decided = decided
	return next
}

// legacyHolders returns the holders that a table lacks because they have left the ring, as a draining instance has.
func (t *Table) legacyHolders() []*Target {
	if !t.isLegacy {
		return nil
	}
	var missing []*Target
	isSeen := map[string]bool{}
	for _, holder := range t.holders {
		if holder == nil || isSeen[holder.Id] {
			continue
		}
		isSeen[holder.Id] = true
		if _, isKnown := t.find(holder.Id); !isKnown {
			missing = append(missing, legacyTarget(t.decided, holder.Id, holder.Endpoint))
		}
	}
	return missing
}

func legacyTarget(decided *Table, id, endpoint string) *Target {
	target := &Target{Id: id, Endpoint: endpoint}
	if decided == nil {
		return target
	}
	if index, isKnown := decided.find(id); isKnown {
		target.Tls = decided.targets[index].Tls
		target.Protocol = decided.targets[index].Protocol
	} else {
		target.Tls = decided.Plan.Identity != nil || slices.ContainsFunc(decided.targets, (*Target).GetTls)
	}
	return target
}
