package session

import (
	"time"

	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	heartbeatIntervalMax = 10 * time.Second
	// The acknowledgements of older heartbeats are ignored.
	heartbeatsMax = 32
	// validityMax is how long a restored cluster waits for the holders of its predecessor's locks.
	validityMax = 30 * time.Second
)

// heartbeats knows when the next heartbeat is due, and how long the session is certain to last.
type heartbeats struct {
	ttl time.Duration
	// renewedAt is when the latest renewal that the leader has confirmed was sent.
	renewedAt time.Time
	dueAt     time.Time
	// unacknowledged has send times. The last belongs to the number sequence.
	unacknowledged []time.Time
	sequence       uint64
}

func (h *heartbeats) interval() time.Duration { return min(h.ttl/4, heartbeatIntervalMax) }

// validUntil leaves holders a tenth of the TTL to stop, because the leader expires the session after 43/40 of it.
func (h *heartbeats) validUntil() time.Time { return h.renewedAt.Add(min(h.ttl*39/40, validityMax)) }

// confirm records that the leader has received a renewal that was sent at the given time.
func (h *heartbeats) confirm(sent time.Time) {
	if sent.After(h.renewedAt) {
		h.renewedAt = sent
	}
}

// scheduleAfter picks a round time, so that the heartbeats of many clients share a quorum round.
func (h *heartbeats) scheduleAfter(sent time.Time) {
	due := sent.Add(h.interval())
	h.dueAt = due.Add(-time.Duration(due.UnixNano()) % max(h.interval()/5, 1))
}

// take returns the heartbeat that is due, or nil.
func (h *heartbeats) take(now time.Time) *sessionpb.Heartbeat {
	if now.Before(h.dueAt) {
		return nil
	}
	h.scheduleAfter(now)
	h.sequence++
	h.unacknowledged = append(h.unacknowledged[max(0, len(h.unacknowledged)+1-heartbeatsMax):], now)
	return &sessionpb.Heartbeat{Sequence: h.sequence}
}

func (h *heartbeats) acknowledge(sequence uint64) {
	if newer := h.sequence - sequence; newer < uint64(len(h.unacknowledged)) {
		index := len(h.unacknowledged) - 1 - int(newer)
		h.confirm(h.unacknowledged[index])
		h.unacknowledged = h.unacknowledged[index+1:]
	}
}
