package session

import (
	"context"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Claim is a lock, an ephemeral node or a registration that the member keeps for the session. It lasts until it is
// released, the member ends it, or the session expires. It is safe for concurrent use.
type Claim struct {
	driver *Driver
	// The driver's mutex guards the rest.
	entry   claimEntry
	changed async.Broadcast
	// held is set by Hold, and ends as soon as the claim is revoked or has ended.
	held *HeldContext
}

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
func (c *Claim) Acquire(ctx context.Context) (ClaimState, error) {
	for {
		state := c.State()
		var err error
		switch {
		case c.driver.open.Err() != nil:
			err = failure.ErrClosed
		case state.IsOver():
			err = failure.FromDetail(state.Notice.Error)
			// With a token, NO_NODE means that the node existed, and that another client has deleted it.
			isDeleted := state.Notice.Token != 0 && state.Notice.Error.GetKind() == pb.ErrorKind_ERROR_KIND_NO_NODE
			if isDeleted || state.Notice.State == sessionpb.Notice_STATE_REVOKED {
				err = failure.ErrLost
			}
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
	if c.held != nil && (ClaimState{Notice: notice}).IsOver() {
		c.held.End(failure.ErrLost)
	}
	if warning := notice.GetError(); warning != nil && !c.entry.hasEnded() {
		c.driver.faults.Report("a warning for "+notice.Path, failure.FromDetail(warning))
	}
	c.changed.Notify()
}
