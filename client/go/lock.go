package quorate

import (
	"context"
	"errors"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Lock is a held lock or leadership. Locks are not reentrant, so they also exclude the goroutines of one client.
type Lock struct {
	handle
	serverPath string
}

// Lock waits until it holds the lock at path, whose node it creates if needed. Contenders get the lock in the order of
// their arrival. If ctx ends first, the contender leaves the queue.
func (c *Client) Lock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, failure.Requesting, &sessionpb.LockClaim{})
}

// TryLock is like [Client.Lock], but fails with [ErrLocked] instead of waiting for another holder.
func (c *Client) TryLock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, failure.Requesting, &sessionpb.LockClaim{NoWait: true})
}

// Token returns the fencing token, which is greater than that of every earlier holder.
func (l *Lock) Token() uint64 { return l.token }

// Guard makes a transaction fail with [ErrGuardFailed] unless the lock is still held.
func (l *Lock) Guard() Op { return GuardLock(l.serverPath, l.Token()).withoutChroot() }

func (c *Client) lock(
	ctx context.Context, path string, phase failure.Phase, claim *sessionpb.LockClaim,
) (_ *Lock, err error) {
	claim.Path = c.root.toServer(path)
	if c.config.Trace != nil {
		end := c.config.Trace(ctx, "lock", claim.Path)
		defer func() { end(err) }()
	}
	if err := checkPath(path); err != nil {
		return nil, err
	}
	l := &Lock{serverPath: claim.Path}
	err = l.acquire(ctx, c, phase, &sessionpb.Claim{Subject: &sessionpb.Claim_Lock{Lock: claim}})
	if errors.Is(err, ErrNodeExists) {
		return nil, ErrLocked
	}
	if err != nil {
		return nil, err
	}
	return l, nil
}
