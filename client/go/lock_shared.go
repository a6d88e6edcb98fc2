package quorate

import (
	"context"
	"math"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// SharedLock is a held read lock, or a permit of a semaphore.
type SharedLock struct{ handle }

// ReadLock is like [Client.Lock], but shares the lock with other readers. Writers call Lock. A reader waits for all
// earlier writers, and a writer for all earlier contenders, so neither starves.
func (c *Client) ReadLock(ctx context.Context, path string) (*SharedLock, error) {
	return c.share(ctx, path, &sessionpb.LockClaim{Reader: true})
}

// TryReadLock is like [Client.ReadLock], but fails with [ErrLocked] instead of waiting for a writer.
func (c *Client) TryReadLock(ctx context.Context, path string) (*SharedLock, error) {
	return c.share(ctx, path, &sessionpb.LockClaim{Reader: true, NoWait: true})
}

// AcquirePermit is like [Client.Lock] for a semaphore, which admits as many holders as it has permits. It fails with
// [ErrBadArguments] if the holders use another number.
func (c *Client) AcquirePermit(ctx context.Context, path string, permits int) (*SharedLock, error) {
	return c.permit(ctx, path, permits, &sessionpb.LockClaim{})
}

// TryAcquirePermit is like [Client.AcquirePermit], but fails with [ErrLocked] instead of waiting for a permit.
func (c *Client) TryAcquirePermit(ctx context.Context, path string, permits int) (*SharedLock, error) {
	return c.permit(ctx, path, permits, &sessionpb.LockClaim{NoWait: true})
}

// Token returns the fencing token, which is greater than that of every earlier contender.
func (l *SharedLock) Token() uint64 { return l.token }

// Guard makes a transaction fail with [ErrGuardFailed] unless the lock is still held.
func (l *SharedLock) Guard() Op { return l.guardNode() }

func (c *Client) permit(ctx context.Context, path string, permits int, claim *sessionpb.LockClaim) (*SharedLock, error) {
	if permits < 1 || permits > math.MaxInt32 {
		return nil, failure.BadArguments("permits must be from 1 to %d", math.MaxInt32)
	}
	claim.Permits = uint32(permits)
	return c.share(ctx, path, claim)
}

func (c *Client) share(ctx context.Context, path string, claim *sessionpb.LockClaim) (*SharedLock, error) {
	l := &SharedLock{}
	if err := l.contend(ctx, c, path, failure.Requesting, session.UntilDeleted, claim); err != nil {
		return nil, err
	}
	return l, nil
}
