package session

import (
	"context"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Claim is a lock, an item, an ephemeral node or a registration that the member keeps for the session. It lasts until
// it is released, the member ends it, or the session expires. It is safe for concurrent use.
type Claim struct {
	driver *Driver
	// The driver's mutex guards the rest.
	entry   claimEntry
	changed async.Broadcast
	// held is set by Hold, and ends as soon as the claim is revoked or has ended.
	held *HeldContext
	// deletions counts the application's transactions in flight that delete the claim's node.
	deletions int
}

// Wait says what makes a caller give up before its claim is held.
type Wait int

const (
	// UntilHeld treats the deletion of the claim's node as a loss, after which the caller can claim again.
	UntilHeld Wait = iota
	// UntilDeleted fails with GUARD_FAILED if another client deletes the claim's node.
	UntilDeleted
	// UntilWaiting fails with NODE_EXISTS if the claim has to wait.
	UntilWaiting
)

// ClaimState is what the client knows of a claim at one moment.
type ClaimState struct {
	// Notice is nil until the member has responded.
	Notice *sessionpb.Notice
	// Period is the session's latest, and may have lapsed.
	Period *Validity
	// Changed is closed when there is another Notice or Period.
	Changed <-chan struct{}
}

// IsOver reports whether the client must stop relying on the claim.
func (s ClaimState) IsOver() bool { return s.Notice.GetState() >= sessionpb.Notice_STATE_REVOKED }

// isDeleted reports whether the claim's node has existed, which the token shows, and was deleted without a release.
func (s ClaimState) isDeleted() bool {
	return s.Notice.GetToken() != 0 && s.Notice.GetError().GetKind() == pb.ErrorKind_ERROR_KIND_NO_NODE
}

// Claim asks the member for the subject of request. The caller must release the result.
func (d *Driver) Claim(request *sessionpb.Claim) (*Claim, error) {
	c := &Claim{driver: d}
	c.entry.onChange = c.notify
	return c, c.Update(request)
}

// Update sends another report on the claim's shards.
func (c *Claim) Update(request *sessionpb.Claim) error {
	subject, err := encode(request)
	if err == nil {
		c.change(func() { c.entry.subject = subject })
	}
	return err
}

// Leave has an instance removed. The claim ends once its shards are released.
func (c *Claim) Leave() { c.raiseIntent(sessionpb.Claim_INTENT_LEAVE) }

// Release has the claim's nodes deleted, and returns at once. The client keeps trying for as long as the session lasts.
func (c *Claim) Release() { c.raiseIntent(sessionpb.Claim_INTENT_RELEASE) }

// State returns the claim's current state.
func (c *Claim) State() ClaimState {
	c.driver.mu.Lock()
	defer c.driver.mu.Unlock()
	return ClaimState{Notice: c.entry.notice, Period: c.driver.period, Changed: c.changed.Next()}
}

// Acquire waits until the claim is held in a valid session. If it fails, it has released the claim. ErrLost means that
// the claim has lost its node or its session before it was held.
func (c *Claim) Acquire(ctx context.Context, wait Wait) (ClaimState, error) {
	for {
		state := c.State()
		var err error
		switch {
		case c.driver.open.Err() != nil:
			err = failure.ErrClosed
		case state.IsOver():
			err = failure.FromDetail(state.Notice.Error)
			if state.isDeleted() && wait == UntilDeleted {
				err = failure.New(pb.ErrorKind_ERROR_KIND_GUARD_FAILED, "another client has deleted "+state.Notice.Path)
			} else if state.isDeleted() || state.Notice.State == sessionpb.Notice_STATE_REVOKED {
				err = failure.ErrLost
			}
		case wait == UntilWaiting && state.Notice != nil && state.Notice.State == sessionpb.Notice_STATE_WAITING:
			err = failure.New(pb.ErrorKind_ERROR_KIND_NODE_EXISTS, "the claim has to wait")
		case state.Notice.GetState() == sessionpb.Notice_STATE_HELD && state.Period.Remaining() > 0:
			return state, nil
		default:
			select {
			case <-state.Changed:
				continue
			case <-c.driver.open.Done():
				continue
			case <-ctx.Done():
				err = ctx.Err()
			}
		}
		c.Release()
		return state, err
	}
}

// Hold returns a context for a claim that was acquired in period. Once that context is lost, the claim is released
// after the stop margin, because the session may have survived.
func (c *Claim) Hold(period *Validity) *HeldContext {
	held := period.NewHeldContext()
	context.AfterFunc(held.Context, func() {
		if context.Cause(held.Context) == failure.ErrLost {
			time.AfterFunc(c.driver.StopMargin(), c.Release)
		}
	})
	c.driver.mu.Lock()
	defer c.driver.mu.Unlock()
	c.held = held
	c.notify()
	return held
}

// ExpectDeletion keeps the deletion of the claim's node from counting as a loss until done is called. The notice can
// overtake the reply to the holder's own transaction, and would then cancel a call that uses the held context.
func (c *Claim) ExpectDeletion() (done func()) {
	count := func(change int) {
		c.driver.mu.Lock()
		defer c.driver.mu.Unlock()
		c.deletions += change
		c.notify()
	}
	count(1)
	return func() { count(-1) }
}

// AwaitEnd waits for at most a TTL until the claim's nodes are gone. Once the client is closing, that is when its
// session has ended.
func (c *Claim) AwaitEnd() error {
	d := c.driver
	timeout := time.NewTimer(d.TTL())
	defer timeout.Stop()
	for {
		state := c.State()
		hasExpired := state.Notice.GetError().GetKind() == pb.ErrorKind_ERROR_KIND_SESSION_EXPIRED
		// Close ends all claims locally before it has released the session, and their nodes remain until then.
		if state.Notice.GetState() == sessionpb.Notice_STATE_ENDED && (!hasExpired || d.open.Err() == nil) {
			return nil
		}
		select {
		case <-state.Changed:
		case <-d.closed:
			return d.closeErr
		case <-timeout.C:
			return failure.After(context.DeadlineExceeded, d.Outage())
		}
	}
}

// raiseIntent moves the intent from HOLD to LEAVE or RELEASE, and never back.
func (c *Claim) raiseIntent(intent sessionpb.Claim_Intent) {
	c.change(func() { c.entry.intent = max(c.entry.intent, intent) })
}

func (c *Claim) change(edit func()) {
	c.driver.update(func() {
		// The end of a closing client's session releases everything at once.
		if c.driver.open.Err() == nil {
			edit()
			c.driver.machine.claims.submit(&c.entry)
		}
	})
}

// notify runs under the driver's mutex.
func (c *Claim) notify() {
	notice := c.entry.notice
	state := ClaimState{Notice: notice}
	if c.held != nil && state.IsOver() && !(state.isDeleted() && c.deletions > 0) {
		c.held.End(failure.ErrLost)
	}
	if warning := notice.GetError(); warning != nil && !c.entry.hasEnded() {
		c.driver.faults.Report("a warning for "+notice.Path, failure.FromDetail(warning))
	}
	c.changed.Notify()
}
