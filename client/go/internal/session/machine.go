// Package session has the client's side of the session protocol. It performs no I/O and reads no clock.
package session

import (
	"container/list"
	"slices"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	// These limits stay below those at which a member stops reading the stream, and with it the heartbeats. Further
	// calls wait in the queue.
	callsInFlightMax  = 1024
	urgentInFlightMax = 2048
	bytesInFlightMax  = 4 << 20
	// A frame ends with the request that reaches this size.
	frameBytes = 256 << 10

	heartbeatIntervalMax = 2 * time.Second
	// The responses to older heartbeats are ignored.
	heartbeatsMax = 32
	// ValidityMax is how long a restored cluster waits for the holders of its predecessor's locks.
	ValidityMax = 30 * time.Second
)

// Machine turns calls into frames, and frames into replies, for one session after another. It is not safe for
// concurrent use. Invariants:
//   - a write that may have been applied keeps its number, and is never sent in another session;
//   - every submitted call is done at the latest after End and Flush;
//   - reads and watches end with their stream;
//   - the session cannot expire before ValidUntil.
type Machine struct {
	// identity is nil between two sessions.
	identity   *sessionpb.ResumeSession
	timeout    time.Duration
	validUntil time.Time
	isAttached bool
	isPaused   bool
	hasHolders bool

	// Each queued call has a waiting goroutine or an ended watch, which bounds the queues.
	urgent, ordinary list.List
	// barriers has those that have passed the other queues, and wait to be sent together.
	barriers         list.List
	barriersInFlight int
	// writes has the numbers from acknowledged + 1.
	writes        []*Call
	acknowledged  uint64
	reads         map[uint64]*Call
	lastXid       uint64
	bytesInFlight int
	progressAt    time.Time

	// heartbeats has the send times of those without a response. The last has the number lastHeartbeat.
	heartbeats    []time.Time
	lastHeartbeat uint64
	heartbeatAt   time.Time

	watches   map[uint64]watchState
	delivered *pb.Position
}

type watchState struct {
	*Watch
	isConfirmed bool
}

// ValidUntil returns the time until which holders may rely on the session.
func (m *Machine) ValidUntil() time.Time { return m.validUntil }

// InFlight returns the number of calls that were sent and have no reply.
func (m *Machine) InFlight() int { return len(m.writes) + len(m.reads) }

// Pending returns the number of calls that are queued or in flight.
func (m *Machine) Pending() int {
	return m.InFlight() + m.urgent.Len() + m.ordinary.Len() + m.barriers.Len()
}

// IsWriting reports whether a write is in flight.
func (m *Machine) IsWriting() bool { return len(m.writes) > 0 }

// HasAbandonedReads reports whether the stream still owes replies that no caller waits for.
func (m *Machine) HasAbandonedReads() bool {
	for _, call := range m.reads {
		if call.isAbandoned {
			return true
		}
	}
	return false
}

// Watches returns the number of watches on the stream.
func (m *Machine) Watches() int { return len(m.watches) }

// Delays returns how long calls have waited without any reply, and how long the oldest heartbeat has waited.
func (m *Machine) Delays(now time.Time) (reply, heartbeat time.Duration) {
	if m.InFlight() > 0 {
		reply = now.Sub(m.progressAt)
	}
	if len(m.heartbeats) > 0 {
		heartbeat = now.Sub(m.heartbeats[0])
	}
	return reply, heartbeat
}

// Submit queues a call.
func (m *Machine) Submit(call *Call) {
	call.Done = make(chan struct{})
	if call.Session != 0 && call.Session != m.identity.GetSessionId() {
		call.finish(nil, ErrEnded)
		return
	}
	call.queue = &m.ordinary
	if call.IsUrgent {
		call.queue = &m.urgent
	}
	call.place = call.queue.PushBack(call)
}

// Abandon makes sure that a call is not sent from now on. One that is in flight still gets its reply.
func (m *Machine) Abandon(call *Call) {
	call.isAbandoned = true
	if call.place != nil {
		m.dequeue(call)
		call.finish(nil, ErrInterrupted)
	}
}

// Forget stops delivering events to a watch, and reports whether the member may still have it.
func (m *Machine) Forget(watch *Watch) bool {
	_, isKnown := m.watches[watch.ID]
	delete(m.watches, watch.ID)
	return isKnown
}

// Pause keeps the queued calls for the next stream.
func (m *Machine) Pause() { m.isPaused = true }

// SetHolders says whether a lock or a node depends on the session.
func (m *Machine) SetHolders(hasHolders bool) { m.hasHolders = hasHolders }

// Connect returns the first frame of a stream. It names no zxid: attaching is a write, after which the member has all
// that the client has seen, and a cluster that was set up again would never reach the zxid.
func (m *Machine) Connect(timeoutMs uint32) *sessionpb.ClientFrame {
	connect := &sessionpb.Connect{Resume: m.identity, TimeoutMs: timeoutMs}
	return &sessionpb.ClientFrame{Connect: connect, Acknowledged: m.acknowledged}
}

// Attach takes the response to a first frame that was sent at the given time. It returns false if the cluster's record
// of the session's writes contradicts the client's. The session must then be ended.
func (m *Machine) Attach(connected *sessionpb.Connected, sent time.Time) bool {
	last := connected.LastAppliedWrite
	if last < m.acknowledged || last > m.acknowledged+uint64(len(m.writes)) {
		return false
	}
	m.identity = &sessionpb.ResumeSession{SessionId: connected.SessionId, Password: connected.Password}
	m.timeout = time.Duration(connected.TimeoutMs) * time.Millisecond
	m.isAttached = true
	m.reads = map[uint64]*Call{}
	m.watches = map[uint64]watchState{}
	m.heartbeatAt = sent
	m.progressAt = sent
	m.Confirm(sent)

	// Attaching has fenced the old stream, so the later writes are as good as unsent.
	applied := int(last - m.acknowledged)
	for _, call := range slices.Backward(m.writes[applied:]) {
		m.bytesInFlight -= len(call.Operation)
		if call.isAbandoned {
			call.finish(nil, ErrInterrupted)
		} else {
			call.place = call.queue.PushFront(call)
		}
	}
	// A barrier must still follow the writes that were submitted before it.
	for m.barriers.Len() > 0 {
		call := m.barriers.Front().Value.(*Call)
		m.dequeue(call)
		call.finish(nil, ErrInterrupted)
	}
	m.writes = slices.Delete(m.writes, applied, len(m.writes))
	return true
}

// Confirm records that the leader has received a renewal that was sent at the given time.
func (m *Machine) Confirm(sent time.Time) {
	// The last tenth is the holders' time to stop.
	if deadline := sent.Add(min(m.timeout*9/10, ValidityMax)); deadline.After(m.validUntil) {
		m.validUntil = deadline
	}
}

// NextFrame returns the frame to send, or nil.
func (m *Machine) NextFrame(now time.Time) *sessionpb.ClientFrame {
	if !m.isAttached {
		return nil
	}
	var heartbeat *sessionpb.Heartbeat
	if now.Sub(m.heartbeatAt) >= m.heartbeatInterval() {
		m.heartbeatAt = now
		m.lastHeartbeat++
		m.heartbeats = append(m.heartbeats[max(0, len(m.heartbeats)+1-heartbeatsMax):], now)
		heartbeat = &sessionpb.Heartbeat{Sequence: m.lastHeartbeat}
	}
	if m.InFlight() == 0 {
		m.progressAt = now
	}
	var requests []*sessionpb.Request
	// If the session has expired, as after a pause of the process, a write that is sent now gets an unknown outcome.
	if !m.isPaused && now.Before(m.validUntil) {
		requests = m.takeRequests()
	}
	if heartbeat == nil && requests == nil {
		return nil
	}
	return &sessionpb.ClientFrame{Requests: requests, Heartbeat: heartbeat, Acknowledged: m.acknowledged}
}

// heartbeatInterval is shorter for holders, because it is taken from the longest outage that they survive.
func (m *Machine) heartbeatInterval() time.Duration {
	if m.hasHolders {
		return min(m.timeout/10, heartbeatIntervalMax)
	}
	return min(m.timeout/5, heartbeatIntervalMax)
}

// takeRequests puts writes before reads, which then need no round trip to a quorum. No write depends on an unsent read.
func (m *Machine) takeRequests() []*sessionpb.Request {
	var writes, reads []*sessionpb.Request
	limit := m.bytesInFlight + frameBytes
	for call := m.nextCall(); call != nil && m.bytesInFlight < limit; call = m.nextCall() {
		switch {
		case call.IsWrite:
			writes = append(writes, m.send(call))
		case call.IsBarrier:
			m.dequeue(call)
			call.queue = &m.barriers
			call.place = m.barriers.PushBack(call)
		default:
			reads = append(reads, m.send(call))
		}
	}
	// If writes and barriers alternated, as those of concurrent locks do, each write would take a commit of its own.
	if m.barriersInFlight == 0 || len(m.writes) == 0 {
		for limit := m.bytesInFlight + frameBytes; m.barriers.Len() > 0 && m.bytesInFlight < limit; {
			reads = append(reads, m.send(m.barriers.Front().Value.(*Call)))
			m.barriersInFlight++
		}
	}
	return append(writes, reads...)
}

func (m *Machine) nextCall() *Call {
	switch {
	case m.urgent.Len() > 0 && m.InFlight() < urgentInFlightMax:
		return m.urgent.Front().Value.(*Call)
	case m.ordinary.Len() > 0 && m.InFlight()+m.barriers.Len() < callsInFlightMax && m.bytesInFlight < bytesInFlightMax:
		return m.ordinary.Front().Value.(*Call)
	default:
		return nil
	}
}

func (m *Machine) send(call *Call) *sessionpb.Request {
	m.dequeue(call)
	m.bytesInFlight += len(call.Operation)
	request := &sessionpb.Request{}
	// Protobuf appends these bytes to the message's other fields.
	request.ProtoReflect().SetUnknown(call.Operation)
	if call.IsWrite {
		m.writes = append(m.writes, call)
		request.WriteNumber = m.acknowledged + uint64(len(m.writes))
		return request
	}
	m.lastXid++
	m.reads[m.lastXid] = call
	request.Xid = m.lastXid
	// Replayed events arrive before the reply.
	if watch := call.Watch; watch != nil && m.watches[watch.ID].Watch == nil {
		m.watches[watch.ID] = watchState{Watch: watch}
	}
	return request
}

// Receive takes a frame of the attached stream. If it returns an error, the stream must end.
func (m *Machine) Receive(frame *sessionpb.ServerFrame, now time.Time) *pb.ErrorDetail {
	for _, message := range frame.Messages {
		switch message := message.Message.(type) {
		case *sessionpb.ServerMessage_Reply:
			m.progressAt = now
			if failure := m.receiveReply(message.Reply); failure != nil {
				return failure
			}
		case *sessionpb.ServerMessage_Event:
			for _, id := range message.Event.WatchIds {
				if watch, ok := m.watches[id]; ok {
					watch.Push(message.Event)
				}
			}
		case *sessionpb.ServerMessage_Heartbeat:
			m.delivered = later(m.delivered, message.Heartbeat.DeliveredThrough)
			if newer := m.lastHeartbeat - message.Heartbeat.Sequence; newer < uint64(len(m.heartbeats)) {
				index := len(m.heartbeats) - 1 - int(newer)
				m.Confirm(m.heartbeats[index])
				m.heartbeats = m.heartbeats[index+1:]
			}
		}
	}
	return nil
}

func (m *Machine) receiveReply(reply *sessionpb.Reply) *pb.ErrorDetail {
	switch reply.GetError().GetKind() {
	// These errors concern the stream, and do not use up a write's number.
	case pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED, pb.ErrorKind_ERROR_KIND_SESSION_MOVED:
		return reply.GetError()
	}
	var call *Call
	switch {
	case reply.WriteNumber == 0:
		call = m.reads[reply.Xid]
		delete(m.reads, reply.Xid)
	case reply.WriteNumber <= m.acknowledged:
		return nil
	case reply.WriteNumber == m.acknowledged+1 && len(m.writes) > 0:
		call = m.writes[0]
		m.writes[0] = nil
		m.writes = m.writes[1:]
		m.acknowledged++
	}
	if call == nil {
		return &pb.ErrorDetail{Kind: pb.ErrorKind_ERROR_KIND_INTERNAL, Detail: "a reply matches no request"}
	}
	m.bytesInFlight -= len(call.Operation)
	if call.IsBarrier {
		m.barriersInFlight--
	}
	if watch := call.Watch; watch != nil && m.watches[watch.ID].Watch != nil && reply.GetError() == nil {
		m.watches[watch.ID] = watchState{Watch: watch, isConfirmed: true}
		watch.Advance(After(reply.Zxid))
	}
	call.finish(reply, nil)
	return nil
}

// Detach records the end of the stream.
func (m *Machine) Detach() {
	for _, call := range m.reads {
		m.bytesInFlight -= len(call.Operation)
		call.finish(nil, ErrInterrupted)
	}
	for _, call := range m.writes {
		if call.IsSentOnce {
			call.isAbandoned = true
			call.finish(nil, ErrUnknown)
		}
	}
	for _, watch := range m.watches {
		// Heartbeats overtake requests, so they say nothing about a watch that has no reply yet.
		if watch.isConfirmed {
			watch.Advance(m.delivered)
		}
		watch.End(ErrInterrupted)
	}
	m.isAttached = false
	m.isPaused = false
	m.reads = nil
	m.barriersInFlight = 0
	m.watches = nil
	m.delivered = nil
	m.heartbeats = nil
}

// End records the end of the session. Queued calls that are not tied to it wait for the next one.
func (m *Machine) End() {
	m.Detach()
	for _, call := range m.writes {
		if call.Session != 0 {
			call.finish(nil, ErrEnded)
		} else {
			call.finish(nil, ErrUnknown)
		}
	}
	m.failQueued(ErrEnded, func(call *Call) bool { return call.Session != 0 })
	m.identity = nil
	m.validUntil = time.Time{}
	m.writes = nil
	m.acknowledged = 0
	m.bytesInFlight = 0
}

// Flush interrupts the queued calls that are not tied to the session.
func (m *Machine) Flush() {
	m.failQueued(ErrInterrupted, func(call *Call) bool { return call.Session == 0 })
}

// InterruptReads interrupts the plain reads, whether they were sent or not.
func (m *Machine) InterruptReads() {
	m.failQueued(ErrInterrupted, (*Call).IsPlainRead)
	for _, call := range m.reads {
		if call.IsPlainRead() {
			call.finish(nil, ErrInterrupted)
		}
	}
}

func (m *Machine) failQueued(err error, matches func(*Call) bool) {
	for _, queue := range []*list.List{&m.urgent, &m.ordinary, &m.barriers} {
		for place := queue.Front(); place != nil; {
			call := place.Value.(*Call)
			place = place.Next()
			if matches(call) {
				m.dequeue(call)
				call.finish(nil, err)
			}
		}
	}
}

func (m *Machine) dequeue(call *Call) {
	call.queue.Remove(call.place)
	call.place = nil
}
