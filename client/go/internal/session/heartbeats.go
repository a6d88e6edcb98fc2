package session

import (
	"slices"
	"time"

	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	heartbeatsPerTTL = 4
	// Only a heartbeat reveals a frozen member to an idle client, so a TTL above the default does not space them out.
	heartbeatIntervalMax = 2500 * time.Millisecond
	// All clients round a heartbeat's time down to one of this many moments in each interval.
	slotsPerInterval = 5
	// heartbeatsMax is the number of send times that are kept. The acknowledgements of older heartbeats are ignored.
	heartbeatsMax = 32
	// validityMax is the longest that a restored cluster waits for the holders of its predecessor's locks.
	validityMax = 30 * time.Second
)

// heartbeats knows when the next heartbeat is due, and how long the session is certain to last.
type heartbeats struct {
	ttl time.Duration
	// renewedAt is when the latest renewal that the leader has confirmed was sent, on a stream or beside it.
	renewedAt time.Time
	// acknowledgedAt is the same for the renewals on a stream.
	acknowledgedAt time.Time
	dueAt          time.Time
	// unacknowledged has the send times of the heartbeats in flight, oldest first. The last one has the number sequence.
	unacknowledged []time.Time
	sequence       uint64
}

func (h *heartbeats) interval() time.Duration {
	return min(h.ttl/heartbeatsPerTTL, heartbeatIntervalMax)
}

// validity leaves holders a tenth of the TTL to stop, because the leader expires the session after 43/40 of it.
func (h *heartbeats) validity() time.Duration { return min(h.ttl*39/40, validityMax) }

func (h *heartbeats) validUntil() time.Time { return h.renewedAt.Add(h.validity()) }

// hasten makes a heartbeat due, unless one is in flight or was sent a moment ago.
func (h *heartbeats) hasten(now time.Time) {
	if len(h.unacknowledged) == 0 && now.Sub(h.acknowledgedAt) >= ResponseDelayMax {
		h.dueAt = now
	}
}

func latest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// confirm records that the leader has received a renewal that was sent at the given time.
func (h *heartbeats) confirm(sent time.Time) { h.renewedAt = latest(h.renewedAt, sent) }

// confirmOnStream does the same for a heartbeat, or for a stream's first frame.
func (h *heartbeats) confirmOnStream(sent time.Time) {
	h.acknowledgedAt = sent
	h.confirm(sent)
}

// scheduleAfter picks a round time, so that the heartbeats of many clients share a quorum round.
func (h *heartbeats) scheduleAfter(sent time.Time) {
	due := sent.Add(h.interval())
	h.dueAt = due.Add(-time.Duration(due.UnixNano()) % max(h.interval()/slotsPerInterval, 1))
}

// take returns the heartbeat that is due, or nil.
func (h *heartbeats) take(now time.Time) *sessionpb.Heartbeat {
	if now.Before(h.dueAt) {
		return nil
	}
	h.scheduleAfter(now)
	h.sequence++
	excess := max(0, len(h.unacknowledged)+1-heartbeatsMax)
	h.unacknowledged = append(h.unacknowledged[excess:], now)
	return &sessionpb.Heartbeat{Sequence: h.sequence}
}

// acknowledge confirms a heartbeat. It also forgets the earlier ones, whose acknowledgements may arrive later.
func (h *heartbeats) acknowledge(sequence uint64) {
	if newer := h.sequence - sequence; newer < uint64(len(h.unacknowledged)) {
		index := len(h.unacknowledged) - 1 - int(newer)
		h.confirmOnStream(h.unacknowledged[index])
		h.unacknowledged = h.unacknowledged[index+1:]
	}
}
