package quorate

import (
	"context"
	"errors"
	"sync"
	"time"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// handle holds one ephemeral node, for a lock, for an item or for its own sake. Once it is lost, it stays lost.
type handle struct {
	client *Client
	claim  *session.Claim
	held   *session.HeldContext
	// node is the server's path, and token is the zxid that created the node.
	node  string
	token uint64

	closing  sync.Once
	closeErr error
}

// Context returns a context that ends when the handle is lost or closed. Its [context.Cause] tells which: [ErrLost] or
// [ErrClosed]. During an outage it ends before the cluster can expire the session.
func (h *handle) Context() context.Context { return h.held }

// Valid reports whether the handle is held. It reads the clock, so it is correct even directly after a pause.
func (h *handle) Valid() bool { return h.ValidFor() > 0 }

// ValidFor returns how long the handle stays valid without another heartbeat, or 0 if it has ended.
func (h *handle) ValidFor() time.Duration { return h.held.Remaining() }

// Close releases the handle, and may be called repeatedly. It fails if no member confirms the release within the TTL.
// The client then keeps trying until the session has expired.
func (h *handle) Close() error {
	h.closing.Do(func() {
		h.release()
		h.closeErr = h.claim.AwaitEnd()
	})
	return h.closeErr
}

func (h *handle) release() {
	h.held.End(ErrClosed)
	h.claim.Release()
}

func (h *handle) guardNode() Op { return GuardCreated(h.node, h.token).withoutChroot() }

// acquire returns once the subject of request is held.
func (h *handle) acquire(
	ctx context.Context, c *Client, phase failure.Phase, wait session.Wait, request *sessionpb.Claim,
) error {
	claim, state, err := c.acquire(ctx, phase, wait, func() *sessionpb.Claim { return request })
	if err != nil {
		return err
	}
	h.client = c
	h.claim = claim
	h.held = claim.Hold(state.Period)
	h.node = state.Notice.Path
	h.token = state.Notice.Token
	return nil
}

// acquire makes one claim after another until one is held, or is rejected for good.
func (c *Client) acquire(
	ctx context.Context, phase failure.Phase, wait session.Wait, newRequest func() *sessionpb.Claim,
) (claim *session.Claim, state session.ClaimState, err error) {
	for {
		claim, err = retry(ctx, c, phase, func(ctx context.Context) (*session.Claim, error) {
			claim, err := c.session.Claim(newRequest())
			if err == nil {
				state, err = claim.Acquire(ctx, wait)
			}
			return claim, err
		})
		// A waiter that times out was waiting for the lock's holder, and not for a response.
		if err != nil && ctx.Err() != nil && state.Notice != nil && !state.IsOver() && c.session.Outage() == nil {
			err = context.Cause(ctx)
		}
		// A caller that loses its node or its session has held nothing yet, so it can start again.
		if !errors.Is(err, ErrLost) || ctx.Err() != nil {
			return claim, state, err
		}
		phase = failure.Maintaining
	}
}
