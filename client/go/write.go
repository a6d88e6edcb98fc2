package quorate

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// The cluster remembers a request id for five minutes.
	requestIDLifetime = 4 * time.Minute
	clockAgeMax       = 30 * time.Second
)

var errRequestIDExpired = errors.New("quorate: the write was retried for as long as its request id lasts")

// sender makes one attempt of a write.
type sender[R any] func(context.Context, *pb.RequestId) (R, error)

// write performs a write of the application without a session.
func write[R any](ctx context.Context, c *Client, send sender[R]) (R, error) {
	ctx, cancel := c.whileOpen(ctx)
	defer cancel()
	var none R
	if ctx.Err() != nil {
		return none, context.Cause(ctx)
	}
	if !c.config.DisableWriteRetries {
		return writeWithID(ctx, c, requesting, send)
	}
	response, err := send(ctx, nil)
	if err == nil {
		return response, nil
	}
	failure := fromStatus(err)
	if failure.isAmbiguous() {
		return none, fmt.Errorf("%w: %w", ErrOutcomeUnknown, errors.Join(context.Cause(ctx), failure))
	}
	return none, failure
}

// writeWithID retries a write under one request id, so that it takes effect once.
func writeWithID[R any](ctx context.Context, c *Client, phase phase, send sender[R]) (response R, err error) {
	now, err := c.clusterTime(ctx, phase)
	if err != nil {
		return response, err
	}
	id := &pb.RequestId{IssuedAtMs: now.UnixMilli(), Nonce: make([]byte, 16)}
	rand.Read(id.Nonce)

	ctx, cancel := context.WithTimeoutCause(ctx, requestIDLifetime, errRequestIDExpired)
	defer cancel()
	isAmbiguous := false
	response, err = retry(ctx, c, phase, func(ctx context.Context) (R, error) {
		response, err := send(ctx, id)
		if err != nil && fromStatus(err).isAmbiguous() {
			isAmbiguous = true
		}
		return response, err
	})
	// A member can deny a retry without looking up its id, so a denial says nothing about earlier attempts.
	isUnresolved := ctx.Err() != nil || errors.Is(err, ErrPermissionDenied) || errors.Is(err, ErrQuotaExceeded)
	if err != nil && isAmbiguous && isUnresolved {
		err = fmt.Errorf("%w: %w", ErrOutcomeUnknown, err)
	}
	return response, err
}

type clockReading struct{ cluster, local time.Time }

// clusterTime estimates the cluster's clock, by which request ids age. The client's own clock may be wrong.
func (c *Client) clusterTime(ctx context.Context, phase phase) (time.Time, error) {
	if last := c.clock.Load(); last != nil {
		// Round(0) selects the wall clock, which also advances while the machine is suspended.
		if time.Since(last.local.Round(0)).Abs() < clockAgeMax {
			return last.cluster.Add(time.Since(last.local)), nil
		}
	}
	response, err := retry(ctx, c, phase, func(ctx context.Context) (*pb.TimeResponse, error) {
		return pb.NewClusterClient(c.conn).Time(ctx, &pb.TimeRequest{})
	})
	if err != nil {
		return time.Time{}, err
	}
	now := time.UnixMilli(response.TimeMs)
	c.clock.Store(&clockReading{cluster: now, local: time.Now()})
	return now, nil
}
