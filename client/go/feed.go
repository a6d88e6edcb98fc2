package quorate

import (
	"context"
	"errors"
	"iter"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
)

// subscribingMax limits the watches that are being added, so that calls do not queue behind all after a failover.
const subscribingMax = 256

// feed delivers the events of a path once and in order, from one subscription after another. It belongs to one
// goroutine, whose context must end when the client is closed.
type feed struct {
	client     *Client
	serverPath string
	kind       pb.WatchKind
	withValue  bool
	phase      failure.Phase
	// position is that up to which events were returned. With nil, the feed starts when it is opened.
	position *pb.Position

	current  *session.Subscription
	openedAt time.Time
	delays   async.Backoff
}

// open subscribes, unless the feed has a subscription.
func (f *feed) open(ctx context.Context) (err error) {
	if f.current != nil {
		return nil
	}
	if time.Since(f.openedAt) < time.Second {
		async.Sleep(ctx, f.delays.Next())
	}
	f.current, err = retry(ctx, f.client, f.phase, func(ctx context.Context) (*session.Subscription, error) {
		select {
		case f.client.subscribing <- struct{}{}:
			defer func() { <-f.client.subscribing }()
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		add := &pb.AddWatch{Path: f.serverPath, Kind: f.kind, Since: f.position, WithValue: f.withValue}
		return f.client.session.Subscribe(ctx, add)
	})
	f.openedAt = time.Now()
	if err == nil {
		f.phase = failure.Maintaining
	}
	return err
}

// next waits for events. It returns none if only the position has advanced, or the subscription has ended.
func (f *feed) next(ctx context.Context) ([]*pb.WatchEvent, error) {
	if err := f.open(ctx); err != nil {
		return nil, err
	}
	select {
	case <-f.current.Ready:
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	events, position, ended := f.current.Take()
	f.position = position
	// If the cause is permanent, the next subscription fails with it.
	if ended != nil {
		f.close()
	}
	return events, nil
}

func (f *feed) close() {
	if f.current != nil {
		f.current.Cancel()
		f.current = nil
	}
}

// observation describes a value that is derived from nodes.
type observation[T any] struct {
	serverPath string
	kind       pb.WatchKind
	// read returns the zero value with [ErrNoNode] if there is no value, which is a state like any other.
	read func(context.Context) (T, error)
	// isAffected reports whether an event can change the value.
	isAffected func(T, *pb.WatchEvent) bool
	isSame     func(a, b T) bool
}

// values yields the value, and then each different one. An error is the last item.
func (o observation[T]) values(ctx context.Context, c *Client) iter.Seq2[T, error] {
	return func(yield func(T, error) bool) {
		ctx, cancel := c.whileOpen(ctx)
		defer cancel()
		events := &feed{client: c, serverPath: o.serverPath, kind: o.kind, phase: failure.Requesting}
		defer events.close()
		var last, value T
		// The watch comes first, so that no change after the read is missed.
		err := events.open(ctx)
		for phase := failure.Requesting; err == nil; phase = failure.Maintaining {
			if value, err = retry(ctx, c, phase, o.read); err != nil && !errors.Is(err, ErrNoNode) {
				break
			}
			if (phase == failure.Requesting || !o.isSame(last, value)) && !yield(value, nil) {
				return
			}
			last = value
			err = o.awaitChange(ctx, events, value)
		}
		var none T
		yield(none, err)
	}
}

func (o observation[T]) awaitChange(ctx context.Context, events *feed, value T) error {
	for {
		batch, err := events.next(ctx)
		if errors.Is(err, ErrWatchGap) {
			events.position = nil
			return events.open(ctx)
		}
		if err != nil {
			return err
		}
		for _, event := range batch {
			if o.isAffected(value, event) {
				return nil
			}
		}
	}
}
