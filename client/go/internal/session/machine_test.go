package session

import (
	"math/rand/v2"
	"strconv"
	"testing"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const timeout = 10 * time.Second

// world is a client, a cluster, and a stream between them that can delay and lose frames.
type world struct {
	*testing.T
	random *rand.Rand
	now    time.Time

	machine *Machine
	calls   []*Call
	// The client follows all writes with one watch after another. seen is the zxid of its last event.
	watch    *Watch
	position uint64
	seen     uint64

	isConnected bool
	upstream    []*sessionpb.ClientFrame
	downstream  []*sessionpb.ServerMessage

	session uint64
	expiry  time.Time
	replies []*sessionpb.Reply
	// discarded is the number of replies that the client has acknowledged.
	discarded uint64
	// applied has the zxid of each write.
	applied map[*Call]uint64
	since   map[*Watch]uint64
	watchID uint64
}

func newWorld(t *testing.T, seed uint64) *world {
	return &world{
		T: t, random: rand.New(rand.NewPCG(seed, 0)), now: time.Unix(1, 0), machine: NewMachine(),
		applied: map[*Call]uint64{}, since: map[*Watch]uint64{},
	}
}

func (w *world) zxid() uint64 { return uint64(len(w.applied)) }

func (w *world) submit(call *Call) *Call {
	call.Operation = []byte(strconv.Itoa(len(w.calls)))
	w.calls = append(w.calls, call)
	w.machine.Submit(call)
	return call
}

func (w *world) submitRandom() {
	oneIn := func(n int) bool { return w.random.IntN(n) == 0 }
	kinds := []Kind{Write, Write, Write, Write, Read, Barrier}
	w.submit(&Call{Kind: kinds[w.random.IntN(len(kinds))], IsSentOnce: oneIn(8)})
}

func (w *world) abandonRandom() {
	if count := len(w.calls); count > 0 {
		if call := w.calls[count-1-w.random.IntN(min(count, 5))]; call.Watch == nil {
			w.machine.Abandon(call)
		}
	}
}

func (w *world) connect() {
	if w.isConnected {
		return
	}
	first := w.machine.Connect(timeout)
	if first.Connect.Resume == nil {
		w.session++
		w.replies = nil
		w.discarded = 0
	} else if w.now.After(w.expiry) {
		w.machine.End()
		return
	}
	w.isConnected = true
	w.expiry = w.now.Add(timeout)
	connected := &sessionpb.Connected{SessionId: w.session, TimeoutMs: 10_000, LastAppliedWrite: uint64(len(w.replies))}
	if !w.machine.Attach(connected, w.now) {
		w.Fatal("the machine rejects a correct handshake")
	}
	for _, reply := range w.replies[max(first.Acknowledged, w.discarded):] {
		w.reply(reply)
	}
}

func (w *world) disconnect() {
	w.machine.Detach()
	w.isConnected = false
	w.upstream = nil
	w.downstream = nil
	w.watchID = 0
}

func (w *world) pass() {
	w.now = w.now.Add(time.Duration(w.random.ExpFloat64() * float64(time.Second)))
	if w.now.After(w.expiry) {
		w.disconnect()
	}
}

func (w *world) send() {
	if frame := w.machine.NextFrame(w.now); frame != nil {
		w.upstream = append(w.upstream, frame)
	}
}

// serve takes one step of the member. A heartbeat can overtake requests.
func (w *world) serve() {
	if len(w.upstream) == 0 {
		return
	}
	frame := w.upstream[0]
	w.discarded = frame.Acknowledged
	switch {
	case frame.Heartbeat != nil:
		w.expiry = w.now.Add(timeout)
		answer := &sessionpb.HeartbeatAnswer{Sequence: frame.Heartbeat.Sequence, DeliveredThrough: After(w.zxid())}
		message := &sessionpb.ServerMessage{Message: &sessionpb.ServerMessage_Heartbeat{Heartbeat: answer}}
		w.downstream = append(w.downstream, message)
		frame.Heartbeat = nil
	case len(frame.Requests) > 0:
		w.execute(frame.Requests[0])
		frame.Requests = frame.Requests[1:]
	default:
		w.upstream = w.upstream[1:]
	}
}

func (w *world) execute(request *sessionpb.Request) {
	index, _ := strconv.Atoi(string(request.ProtoReflect().GetUnknown()))
	call := w.calls[index]
	if call.Watch != nil {
		w.watchID = call.Watch.ID
		for zxid := w.since[call.Watch] + 1; zxid <= w.zxid(); zxid++ {
			w.notify(zxid)
		}
	}
	if call.Kind != Write {
		w.reply(&sessionpb.Reply{Xid: request.Xid, Zxid: w.zxid()})
		return
	}
	if request.WriteNumber != uint64(len(w.replies))+1 || w.applied[call] != 0 || call.Err != nil {
		w.Fatalf("write %d skips a number, is doubled, or is sent after it has failed", index)
	}
	zxid := w.zxid() + 1
	w.applied[call] = zxid
	w.notify(zxid)
	w.replies = append(w.replies, &sessionpb.Reply{WriteNumber: request.WriteNumber, Zxid: zxid})
	w.reply(w.replies[len(w.replies)-1])
}

func (w *world) reply(reply *sessionpb.Reply) {
	w.downstream = append(w.downstream, &sessionpb.ServerMessage{Message: &sessionpb.ServerMessage_Reply{Reply: reply}})
}

func (w *world) notify(zxid uint64) {
	event := &pb.WatchEvent{Position: &pb.Position{Zxid: zxid}, WatchIds: []uint64{w.watchID}}
	w.downstream = append(w.downstream, &sessionpb.ServerMessage{Message: &sessionpb.ServerMessage_Event{Event: event}})
}

func (w *world) receive() {
	count := w.random.IntN(len(w.downstream) + 1)
	if failure := w.machine.Receive(&sessionpb.ServerFrame{Messages: w.downstream[:count]}); failure != nil {
		w.Fatal(failure)
	}
	w.downstream = w.downstream[count:]
	if w.machine.heartbeats.validUntil().After(w.expiry) {
		w.Fatal("the client trusts the session beyond its expiry")
	}
}

func (w *world) consume() {
	if w.watch == nil {
		w.watch = NewWatch(uint64(len(w.since)) + 1)
		w.since[w.watch] = w.position
		w.submit(&Call{Kind: Barrier, Watch: w.watch})
	}
	events, position, ended := w.watch.Take()
	for _, event := range events {
		if w.seen++; event.Position.Zxid != w.seen {
			w.Fatalf("got event %d, want %d", event.Position.Zxid, w.seen)
		}
	}
	if position != nil {
		w.position = position.Zxid
	}
	if ended != nil {
		w.watch = nil
	}
}

func (w *world) runRandomly(count int, steps ...func()) {
	for range count {
		steps[w.random.IntN(len(steps))]()
	}
}

func TestFaultsNeitherDoubleWritesNorLoseEvents(t *testing.T) {
	outcomes := map[error]int{}
	for seed := range uint64(200) {
		t.Run(strconv.FormatUint(seed, 10), func(t *testing.T) {
			w := newWorld(t, seed)
			healthy := []func(){w.connect, w.send, w.serve, w.serve, w.receive, w.consume}
			fault := func() { w.runRandomly(1, w.disconnect, w.abandonRandom, w.pass, w.pass) }
			w.runRandomly(600, append(healthy, w.submitRandom, fault)...)
			w.runRandomly(1500, healthy...)

			if w.machine.Queued()+w.machine.InFlight() != 0 || w.machine.bytesInFlight != 0 || w.seen != w.zxid() {
				t.Fatalf("%d calls are left, and %d of %d events have arrived", w.machine.InFlight(), w.seen, w.zxid())
			}
			for index, call := range w.calls {
				outcomes[call.Err]++
				isKnown := call.Err == nil || call.Err == ErrInterrupted
				isLeft := call.Reply == nil && call.Err == nil
				if isLeft || call.Kind == Write && isKnown && call.Reply.GetZxid() != w.applied[call] {
					t.Fatalf("call %d has the zxid %d, but got %v and %v", index, w.applied[call], call.Reply, call.Err)
				}
			}
		})
	}
	if len(outcomes) != 3 {
		t.Errorf("the runs do not reach every outcome: %v", outcomes)
	}
}

func TestReleaseAndHeartbeatOvertakeAFullWindow(t *testing.T) {
	w := newWorld(t, 0)
	w.connect()
	release := &claimEntry{}
	w.machine.claims.submit(release)
	w.send()
	for range 3 * callsInFlightMax {
		w.submit(&Call{Kind: Write})
	}
	if sent := len(w.machine.NextFrame(w.now).Requests); sent != callsInFlightMax {
		t.Fatalf("the first frame has %d requests", sent)
	}
	release.intent = sessionpb.Claim_INTENT_RELEASE
	w.machine.claims.submit(release)
	frame := w.machine.NextFrame(w.now.Add(timeout / 3))
	if frame.Heartbeat == nil || len(frame.Requests) != 1 || release.queued != nil {
		t.Fatal("the second frame does not consist of the heartbeat and the release")
	}
}

func TestHoldersAlwaysHaveSevenSecondsLeft(t *testing.T) {
	w := newWorld(t, 0)
	w.connect()
	for range 100 {
		w.now = w.now.Add(timeout / 100)
		if left := w.machine.heartbeats.validUntil().Sub(w.now); left <= 7*time.Second {
			t.Fatalf("an outage of %v would cost the locks", left)
		}
		w.runRandomly(100, w.send, w.serve, w.receive)
	}
}

func TestWriteAfterAPauseWaitsForTheNextSession(t *testing.T) {
	w := newWorld(t, 0)
	w.connect()
	w.now = w.now.Add(2 * timeout)
	write := w.submit(&Call{Kind: Write})
	w.send()
	w.disconnect()
	w.runRandomly(200, w.connect, w.send, w.serve, w.receive)
	if write.Reply == nil || w.session != 2 {
		t.Fatalf("got %v in session %d", write.Err, w.session)
	}
}

func TestFullWatchEndsAtItsLastEvent(t *testing.T) {
	watch := NewWatch(1)
	value := &pb.EventValue{Data: make([]byte, 1<<20)}
	for zxid := range uint64(100) {
		watch.Push(&pb.WatchEvent{Position: &pb.Position{Zxid: zxid + 1}, Value: value})
	}
	watch.Advance(After(100))
	if events, position, err := watch.Take(); len(events) != 64 || position.Zxid != 64 || err != ErrInterrupted {
		t.Fatalf("got %d events up to %v, and %v", len(events), position, err)
	}
}

func TestListingsDoNotKeepWritesFromSharingACommit(t *testing.T) {
	w := newWorld(t, 0)
	w.connect()
	for range 100 {
		w.submit(&Call{Kind: Write})
		w.submit(&Call{Kind: Barrier})
		w.send()
	}
	if len(w.machine.writes) != 100 || len(w.machine.reads) != 1 {
		t.Fatalf("%d reads are between %d writes", len(w.machine.reads), len(w.machine.writes))
	}
}
