package session

import (
	"container/list"
	"math"
	"slices"
	"time"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	// These limits stay below those at which a member stops reading the stream, and with it the heartbeats. Further
	// calls wait in the queues.
	callsInFlightMax = 1024
	bytesInFlightMax = 4 << 20
	// A frame ends with the request that reaches this size.
	frameBytes = 256 << 10
)

// streamState says what the current stream may send besides heartbeats.
type streamState int

const (
	detached streamState = iota
	attached
	readOnly
	// finishing sends nothing more, because a new stream will take its place.
	finishing
)

// Machine turns calls and claims into frames, and frames into replies and notices, for one session after another. It
// reads no clock, and is not safe for concurrent use. Invariants:
//   - a write that may have been applied keeps its number, and is never sent in another session;
//   - no read is served before the outcome of every earlier write is final;
//   - reads and watches end with their stream, and claims with their session.
type Machine struct {
	label string
	// identity is nil between two sessions.
	identity   *sessionpb.ResumeSession
	stream     streamState
	heartbeats heartbeats
	claims     claimTable
	// owesReceipt is set while the member waits to learn that its last frame has arrived.
	owesReceipt bool

	// queues is indexed by Kind. Each queued call has a waiting goroutine or an ended watch, which bounds them.
	queues [Barrier + 1]list.List
	// lastKind is the queue that the round robin in takeRequests has visited last.
	lastKind         Kind
	barriersInFlight int
	// writes has the writes in flight. The first one has the number acknowledged + 1.
	writes        []*Call
	acknowledged  uint64
	reads         map[uint64]*Call
	lastXid       uint64
	bytesInFlight int

	watches map[uint64]watchState
	// delivered is the highest delivered_through of this stream's acknowledgements.
	delivered *pb.Position
}

type watchState struct {
	*Watch
	isConfirmed bool
}

// NewMachine returns a machine without a session.
func NewMachine() *Machine {
	return &Machine{
		claims:  claimTable{sent: map[uint64]*claimEntry{}, awaitingNotice: map[uint64]bool{}},
		reads:   map[uint64]*Call{},
		watches: map[uint64]watchState{},
	}
}

// InFlight returns the number of calls that were sent and have no reply.
func (m *Machine) InFlight() int { return len(m.writes) + len(m.reads) }

// Owed returns the number of replies, notices and acknowledgements that the stream has yet to deliver.
func (m *Machine) Owed() int {
	return m.InFlight() + len(m.claims.awaitingNotice) + len(m.heartbeats.unacknowledged)
}

// Queued returns the number of calls and claims that wait to be sent.
func (m *Machine) Queued() int {
	return m.queues[Write].Len() + m.queues[Read].Len() + m.queues[Barrier].Len() + m.claims.queue.Len()
}

// IsUnused reports whether there is a session on which nothing depends: it has never written, and has no claims or calls.
func (m *Machine) IsUnused() bool {
	hasWritten := m.acknowledged > 0 || len(m.writes) > 0
	return m.identity != nil && !hasWritten && len(m.claims.sent) == 0 && m.Queued() == 0
}

// Submit queues a call.
func (m *Machine) Submit(call *Call) {
	call.Done = make(chan struct{})
	call.queued = m.queues[call.Kind].PushBack(call)
}

// Abandon makes sure that a call is not sent from now on. One that is in flight still gets its reply.
func (m *Machine) Abandon(call *Call) {
	call.isAbandoned = true
	if call.queued != nil {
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

// Connect returns the first frame of a stream. It names no zxid: attaching is a write, after which the member has all
// that the client has seen, and a cluster that was set up again would never reach the zxid.
func (m *Machine) Connect(ttl time.Duration) *sessionpb.ClientFrame {
	timeoutMs := uint32(min(ttl.Milliseconds(), math.MaxUint32))
	connect := &sessionpb.Connect{
		Resume: m.identity, TimeoutMs: timeoutMs, WithClaims: true, WholeValues: true, Label: m.label,
	}
	return &sessionpb.ClientFrame{Connect: connect, Acknowledged: m.acknowledged}
}

// Attach takes the response to a first frame that was sent at the given time. It returns false if the cluster's record
// of the session's writes contradicts the client's. The session must then be ended.
func (m *Machine) Attach(connected *sessionpb.Connected, sent time.Time) bool {
	m.heartbeats.ttl = time.Duration(connected.TimeoutMs) * time.Millisecond
	m.heartbeats.confirmOnStream(sent)
	m.heartbeats.scheduleAfter(sent)
	// A read-only stream opens no session, so the other fields mean nothing.
	if connected.ReadOnly != nil {
		m.stream = readOnly
		return true
	}
	last := connected.LastAppliedWrite
	// The cluster must have every write that it has acknowledged, and none that the client has not sent.
	if last < m.acknowledged || last > m.acknowledged+uint64(len(m.writes)) {
		return false
	}
	m.identity = &sessionpb.ResumeSession{SessionId: connected.SessionId, Password: connected.Password}
	m.stream = attached
	m.claims.resend()

	// Attaching has fenced the old stream, so the later writes are as good as unsent.
	applied := int(last - m.acknowledged)
	for _, call := range slices.Backward(m.writes[applied:]) {
		m.bytesInFlight -= len(call.Operation)
		if call.isAbandoned {
			call.finish(nil, ErrInterrupted)
		} else {
			call.queued = m.queues[Write].PushFront(call)
		}
	}
	m.writes = slices.Delete(m.writes, applied, len(m.writes))
	return true
}

// NextFrame returns the frame to send, or nil.
func (m *Machine) NextFrame(now time.Time) *sessionpb.ClientFrame {
	if m.stream == detached {
		return nil
	}
	// The member holds its next messages back for the receipt, so that must not wait in a frame with large writes.
	if m.owesReceipt {
		m.owesReceipt = false
		return &sessionpb.ClientFrame{Receipt: true}
	}
	heartbeat := m.heartbeats.take(now)
	var requests []*sessionpb.Request
	// If the session has expired, as after a pause of the process, a write that is sent now gets an unknown outcome.
	if m.stream != finishing && now.Before(m.heartbeats.validUntil()) {
		requests = m.takeRequests(now)
	}
	if heartbeat == nil && requests == nil {
		return nil
	}
	return &sessionpb.ClientFrame{Requests: requests, Heartbeat: heartbeat, Acknowledged: m.acknowledged}
}

// takeRequests puts writes before reads, which then need no round trip to a quorum. All queued calls are concurrent, so
// any order is correct.
func (m *Machine) takeRequests(now time.Time) []*sessionpb.Request {
	// The member acts only on whole frames, so a release must not share one with a large write.
	if m.stream == attached && m.claims.queue.Len() > 0 {
		return m.claims.take(m.nextXid, now, m.heartbeats.ttl)
	}
	if m.stream != attached && len(m.writes) > 0 {
		// An earlier stream's write may still take effect, so a read could show an outcome that is not final.
		return nil
	}
	maySend := [...]bool{
		Write: m.stream == attached,
		Read:  true,
		// If writes and barriers alternated, each write would take a commit of its own.
		Barrier: m.barriersInFlight == 0 || len(m.writes) == 0,
	}
	var taken [len(m.queues)][]*sessionpb.Request
	limit := min(m.bytesInFlight+frameBytes, bytesInFlightMax)
	// The queues take turns, so that none starves while the window is full.
	for misses := 0; misses < len(m.queues) && m.bytesInFlight < limit && m.InFlight() < callsInFlightMax; {
		misses++
		m.lastKind = (m.lastKind + 1) % Kind(len(m.queues))
		if first := m.queues[m.lastKind].Front(); first != nil && maySend[m.lastKind] {
			taken[m.lastKind] = append(taken[m.lastKind], m.send(first.Value.(*Call)))
			misses = 0
		}
	}
	return slices.Concat(taken[Write], taken[Read], taken[Barrier])
}

func (m *Machine) send(call *Call) *sessionpb.Request {
	m.dequeue(call)
	m.bytesInFlight += len(call.Operation)
	request := &sessionpb.Request{}
	// Protobuf appends these bytes to the message's other fields.
	request.ProtoReflect().SetUnknown(call.Operation)
	if call.Kind == Write {
		m.writes = append(m.writes, call)
		request.WriteNumber = m.acknowledged + uint64(len(m.writes))
		return request
	}
	if call.Kind == Barrier {
		m.barriersInFlight++
	}
	request.Xid = m.nextXid()
	m.reads[request.Xid] = call
	// Replayed events arrive before the reply.
	if watch := call.Watch; watch != nil && m.watches[watch.ID].Watch == nil {
		m.watches[watch.ID] = watchState{Watch: watch}
	}
	return request
}

func (m *Machine) nextXid() uint64 {
	m.lastXid++
	return m.lastXid
}

// Receive takes a frame of the current stream. If it returns an error, the stream must end.
func (m *Machine) Receive(frame *sessionpb.ServerFrame) *pb.ErrorDetail {
	m.owesReceipt = m.owesReceipt || frame.NeedsReceipt
	for _, message := range frame.Messages {
		switch message := message.Message.(type) {
		case *sessionpb.ServerMessage_Reply:
			if detail := m.receiveReply(message.Reply); detail != nil {
				return detail
			}
		case *sessionpb.ServerMessage_Event:
			for _, id := range message.Event.WatchIds {
				if watch, ok := m.watches[id]; ok {
					watch.Push(message.Event)
				}
			}
		case *sessionpb.ServerMessage_Heartbeat:
			m.delivered = later(m.delivered, message.Heartbeat.DeliveredThrough)
			m.heartbeats.acknowledge(message.Heartbeat.Sequence)
		}
	}
	for _, notice := range frame.Notices {
		if claim := m.claims.sent[notice.Xid]; claim != nil {
			m.claims.receive(claim, notice)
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
	case reply.WriteNumber == 0 && m.reads[reply.Xid] == nil:
		// The member could not decode a claim. One that has a node must not end, or the node would stay.
		if claim := m.claims.sent[reply.Xid]; claim != nil && claim.notice == nil {
			m.claims.end(claim, reply.GetError())
		}
		return nil
	case reply.WriteNumber == 0:
		call = m.reads[reply.Xid]
		delete(m.reads, reply.Xid)
	// The client has this reply already.
	case reply.WriteNumber <= m.acknowledged:
		return nil
	case reply.WriteNumber == m.acknowledged+1 && len(m.writes) > 0:
		call = m.writes[0]
		m.writes[0] = nil
		m.writes = m.writes[1:]
		m.acknowledged++
	default:
		return &pb.ErrorDetail{Kind: pb.ErrorKind_ERROR_KIND_INTERNAL, Detail: "a reply matches no write"}
	}
	m.bytesInFlight -= len(call.Operation)
	if call.Kind == Barrier {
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
	m.owesReceipt = false
	for _, call := range m.reads {
		m.bytesInFlight -= len(call.Operation)
		call.finish(nil, ErrInterrupted)
	}
	for _, call := range m.writes {
		if call.IsSentOnce {
			call.isAbandoned = true
			call.finish(nil, failure.ErrOutcomeUnknown)
		}
	}
	for _, watch := range m.watches {
		// Heartbeats overtake requests, so they say nothing about a watch that has no reply yet.
		if watch.isConfirmed {
			watch.Advance(m.delivered)
		}
		watch.End(ErrInterrupted)
	}
	m.stream = detached
	m.barriersInFlight = 0
	m.delivered = nil
	m.heartbeats.unacknowledged = nil
	clear(m.reads)
	clear(m.watches)
	clear(m.claims.awaitingNotice)
}

// End records the end of the session. Queued calls and claims wait for the next one.
func (m *Machine) End() {
	m.Detach()
	for _, call := range m.writes {
		call.finish(nil, failure.ErrOutcomeUnknown)
	}
	m.claims.expire()
	m.identity = nil
	m.heartbeats.renewedAt = time.Time{}
	m.writes = nil
	m.acknowledged = 0
	m.bytesInFlight = 0
}

// FailQueued ends the calls that were not sent.
func (m *Machine) FailQueued(err error) {
	for kind := range m.queues {
		for m.queues[kind].Len() > 0 {
			call := m.queues[kind].Front().Value.(*Call)
			m.dequeue(call)
			call.finish(nil, err)
		}
	}
}

func (m *Machine) dequeue(call *Call) {
	m.queues[call.Kind].Remove(call.queued)
	call.queued = nil
}
