package quorate

import (
	"context"
	"errors"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Lock is a held lock or leadership. Locks are not reentrant, so they also exclude the goroutines of one client.
type Lock struct {
	handle
	serverPath string
}

// Lock waits until it holds the lock at path, whose node it creates if needed. Contenders get the lock in the order of
// their arrival. If ctx ends first, the contender leaves the queue. If another client deletes the contender, Lock
// fails with [ErrGuardFailed].
func (c *Client) Lock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, failure.Requesting, session.UntilDeleted, &sessionpb.LockClaim{})
}

// TryLock is like [Client.Lock], but fails with [ErrLocked] instead of waiting for another holder.
func (c *Client) TryLock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, failure.Requesting, session.UntilDeleted, &sessionpb.LockClaim{NoWait: true})
}

// Token returns the fencing token, which is greater than that of every earlier holder.
func (l *Lock) Token() uint64 { return l.token }

// Guard makes a transaction fail with [ErrGuardFailed] unless the lock is still held.
func (l *Lock) Guard() Op { return GuardLock(l.serverPath, l.Token()).withoutChroot() }

func (c *Client) lock(
	ctx context.Context, path string, phase failure.Phase, wait session.Wait, claim *sessionpb.LockClaim,
) (*Lock, error) {
	l := &Lock{serverPath: c.root.toServer(path)}
	if err := l.contend(ctx, c, path, phase, wait, claim); err != nil {
		return nil, err
	}
	return l, nil
}

// contend joins the queue of the lock at path, and returns once it holds the lock.
func (h *handle) contend(
	ctx context.Context, c *Client, path string, phase failure.Phase, wait session.Wait, claim *sessionpb.LockClaim,
) (err error) {
	claim.Path = c.root.toServer(path)
	if c.config.Trace != nil {
		end := c.config.Trace(ctx, "lock", claim.Path)
		defer func() { end(err) }()
	}
	if err := checkPath(path); err != nil {
		return err
	}
	err = h.acquire(ctx, c, phase, wait, &sessionpb.Claim{Subject: &sessionpb.Claim_Lock{Lock: claim}})
	if errors.Is(err, ErrNodeExists) {
		return ErrLocked
	}
	return err
}
