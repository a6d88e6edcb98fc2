package session

import (
	"container/list"
	"maps"
	"slices"
	"strings"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	// releasesMax is the number of nodes that one call deletes beside the stream. Each takes a guard and a deletion.
	releasesMax          = 50
	operationsPerRelease = 2
	// unsentXid is the xid of a claim that was never sent.
	unsentXid = 0
)

// claimEntry is one claim, from its submission to its last notice.
type claimEntry struct {
	// subject is an encoded Claim in which only the subject is set.
	subject []byte
	intent  sessionpb.Claim_Intent
	// notice is the latest one, or nil. onChange is called after each notice, and when the session is valid again.
	notice   *sessionpb.Notice
	onChange func()

	xid      uint64
	isResent bool
	// deniedSince is when the claim was first sent during its current denial.
	deniedSince time.Time
	// queued is set while the claim waits to be sent.
	queued *list.Element
}

func (c *claimEntry) hasEnded() bool { return c.notice.GetState() == sessionpb.Notice_STATE_ENDED }

func (c *claimEntry) isDenied() bool {
	return c.notice.GetError().GetKind() == pb.ErrorKind_ERROR_KIND_NO_AUTH
}

// claimTable has the claims that have not ended. Each belongs to a handle or a waiting caller, or is being released.
type claimTable struct {
	sent map[uint64]*claimEntry
	// awaitingNotice has the xids of the claims for which this stream owes a notice.
	awaitingNotice map[uint64]bool
	queue          list.List
}

// submit queues a claim that is new or has changed.
func (t *claimTable) submit(claim *claimEntry) {
	switch {
	case claim.hasEnded():
	// The member has never seen the claim, so there is nothing to release.
	case claim.xid == unsentXid && claim.intent != sessionpb.Claim_INTENT_HOLD:
		t.end(claim, nil)
	case claim.queued == nil:
		claim.queued = t.queue.PushBack(claim)
	}
}

// resend puts the claims of earlier streams before the new ones. Those with a known node come first, so that the member
// gives their nodes to no other claim.
func (t *claimTable) resend() {
	// Each claim is pushed to the front, so the loops run in the reverse of the resulting order.
	newestFirst := slices.Backward(slices.Sorted(maps.Keys(t.sent)))
	for _, hasNotice := range []bool{false, true} {
		for _, xid := range newestFirst {
			if claim := t.sent[xid]; (claim.notice != nil) == hasNotice {
				t.dequeue(claim)
				claim.isResent = true
				claim.queued = t.queue.PushFront(claim)
			}
		}
	}
}

// take returns the requests for one frame.
func (t *claimTable) take(nextXid func() uint64, now time.Time, ttl time.Duration) (requests []*sessionpb.Request) {
	for size := 0; t.queue.Len() > 0 && size < frameBytes; {
		claim := t.queue.Front().Value.(*claimEntry)
		t.dequeue(claim)
		if claim.xid == unsentXid {
			claim.xid = nextXid()
			t.sent[claim.xid] = claim
		}
		if claim.notice == nil || claim.intent == sessionpb.Claim_INTENT_RELEASE {
			t.awaitingNotice[claim.xid] = true
		}
		if claim.isDenied() && claim.deniedSince.IsZero() {
			claim.deniedSince = now
		}
		wire := &sessionpb.Claim{
			Intent: claim.intent, Resent: claim.isResent, Path: claim.notice.GetPath(), Token: claim.notice.GetToken(),
			// Only a denial that has lasted a TTL counts, because even a short one ends a stream that has watches.
			Denied: claim.isDenied() && now.Sub(claim.deniedSince) >= ttl,
		}
		claim.isResent = false
		// Protobuf appends these bytes to the message's other fields.
		wire.ProtoReflect().SetUnknown(claim.subject)
		size += len(claim.subject)
		requests = append(requests, &sessionpb.Request{Xid: claim.xid, Operation: &sessionpb.Request_Claim{Claim: wire}})
	}
	return requests
}

// pendingReleases returns a transaction that deletes some released nodes. Its guards make it harmless to repeat.
func (t *claimTable) pendingReleases() (operations []*pb.MultiOperation) {
	for _, claim := range t.sent {
		path := claim.notice.GetPath()
		// A member would take the deletion of an instance's node for an operator's deregistration.
		if claim.intent != sessionpb.Claim_INTENT_RELEASE || path == "" || strings.HasPrefix(path, "/quorate/registry/") {
			continue
		}
		own := &pb.Guard{Condition: &pb.Guard_Created{Created: &pb.NodeAtZxid{Path: path, Zxid: claim.notice.Token}}}
		operations = append(operations,
			&pb.MultiOperation{Operation: &pb.MultiOperation_Guard{Guard: own}},
			&pb.MultiOperation{Operation: &pb.MultiOperation_Delete{Delete: &pb.Delete{Path: path}}})
		if len(operations) == operationsPerRelease*releasesMax {
			break
		}
	}
	return operations
}

func (t *claimTable) receive(claim *claimEntry, notice *sessionpb.Notice) {
	claim.notice = notice
	if !claim.isDenied() {
		claim.deniedSince = time.Time{}
	}
	delete(t.awaitingNotice, claim.xid)
	if claim.hasEnded() {
		t.dequeue(claim)
		delete(t.sent, claim.xid)
	}
	claim.onChange()
}

// end ends a claim for which the member sends no last notice.
func (t *claimTable) end(claim *claimEntry, reason *pb.ErrorDetail) {
	t.receive(claim, &sessionpb.Notice{State: sessionpb.Notice_STATE_ENDED, Error: reason})
}

// expire ends the claims that were sent. The others wait for the next session.
func (t *claimTable) expire() {
	for _, claim := range t.sent {
		t.end(claim, &pb.ErrorDetail{Kind: pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED, Detail: "the session has ended"})
	}
}

func (t *claimTable) dequeue(claim *claimEntry) {
	if claim.queued != nil {
		t.queue.Remove(claim.queued)
		claim.queued = nil
	}
}
