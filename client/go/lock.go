package quorate

import (
	"context"
	"strings"
)

const registryRoot = "/quorate/registry"

// Lock is a held lock or leadership. Locks are not reentrant, so they also exclude the goroutines of one client.
type Lock struct {
	handle
	serverPath string
}

// Lock waits until it holds the lock at path, whose node it creates if needed. Contenders get the lock in the order of
// their arrival. If ctx ends first, the contender leaves the queue.
func (c *Client) Lock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, requesting, &contender{mayWait: true})
}

// TryLock is like [Client.Lock], but fails with [ErrLocked] instead of waiting for another holder.
func (c *Client) TryLock(ctx context.Context, path string) (*Lock, error) {
	return c.lock(ctx, path, requesting, &contender{})
}

// Token returns the fencing token, which is greater than that of every earlier holder.
func (l *Lock) Token() uint64 { return l.node.token }

// Guard makes a transaction fail with [ErrGuardFailed] unless the lock is still held.
func (l *Lock) Guard() Op { return GuardLock(l.serverPath, l.Token()).withoutChroot() }

func (c *Client) lock(ctx context.Context, path string, phase phase, claim *contender) (_ *Lock, err error) {
	claim.lock = c.root.toServer(path)
	if c.config.Trace != nil {
		end := c.config.Trace(ctx, "lock", claim.lock)
		defer func() { end(err) }()
	}
	if err := checkPath(path); err != nil {
		return nil, err
	}
	if claim.lock == "/" || strings.HasPrefix(claim.lock, registryRoot) {
		return nil, badArguments("path: a lock cannot be the root, or lie in %s", registryRoot)
	}
	l := &Lock{serverPath: claim.lock}
	if err := l.acquire(ctx, c, phase, claim); err != nil {
		return nil, err
	}
	return l, nil
}
