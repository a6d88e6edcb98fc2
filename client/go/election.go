package quorate

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"iter"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Leader describes the leader of an election.
type Leader struct {
	// Value is what the leader has published.
	Value []byte
	// Token is the leader's fencing token, or 0 if there is no leader.
	Token uint64
}

// Campaign waits until the caller leads the election at path. An election is a lock whose holder publishes a value,
// such as its address. A candidate whose node is deleted joins again. Close the lock to resign.
func (c *Client) Campaign(ctx context.Context, path string, value []byte) (*Lock, error) {
	return c.lock(ctx, path, failure.Requesting, session.UntilHeld, &sessionpb.LockClaim{Data: value})
}

// Lead campaigns at path, and calls job whenever the caller becomes the leader. The job's context ends with ctx, or
// when the leadership is lost. After a loss, Lead waits for the job to return, and campaigns again.
//
// Lead resigns and returns when ctx ends or the client is closed, or with the result of a job that returns while it
// still leads. If the job fails while it is being stopped, the result matches both that error and the reason to stop.
func (c *Client) Lead(ctx context.Context, path string, value []byte, job func(context.Context, *Lock) error) error {
	for phase := failure.Requesting; ; phase = failure.Maintaining {
		lock, err := c.lock(ctx, path, phase, session.UntilHeld, &sessionpb.LockClaim{Data: value})
		if err != nil {
			return err
		}
		isFinished, err := lock.runJob(ctx, job)
		if isFinished {
			return err
		}
		if cause := cmp.Or(context.Cause(ctx), context.Cause(c.open)); cause != nil {
			// A job that returns its context's error has nothing to add.
			if err == nil || err == context.Canceled || err == cause {
				return cause
			}
			return fmt.Errorf("%w, and the job has failed: %w", cause, err)
		}
	}
}

func (l *Lock) runJob(ctx context.Context, job func(context.Context, *Lock) error) (isFinished bool, err error) {
	defer l.Close()
	// The job's context descends from the lock's, so that it has ended before a successor can start.
	leading := l.held.Child()
	defer leading.End(nil)
	stop := context.AfterFunc(ctx, func() { leading.End(context.Cause(ctx)) })
	defer stop()
	err = job(withValuesOf{leading, ctx}, l)
	// A guard can reveal a loss before the handle has noticed it.
	if err != nil && leading.Err() == nil {
		if _, guardErr := l.client.Txn(leading, l.Guard()); guardErr != nil {
			return false, err
		}
	}
	return l.Valid() && ctx.Err() == nil, err
}

// withValuesOf adds the values of another context.
type withValuesOf struct {
	context.Context
	other context.Context
}

func (c withValuesOf) Value(key any) any {
	if value := c.Context.Value(key); value != nil {
		return value
	}
	return c.other.Value(key)
}

// Proclaim changes the published value. It fails with [ErrGuardFailed] if the leadership has ended.
func (l *Lock) Proclaim(ctx context.Context, value []byte) error {
	_, err := l.client.Txn(ctx, l.Guard(), OpSet(l.node, value, AnyVersion).withoutChroot())
	return err
}

// Leader returns the leader of an election, or fails with [ErrNoNode] if there is none.
func (c *Client) Leader(ctx context.Context, path string) (Leader, error) {
	return c.readLeader(ctx, c.root.toServer(path))
}

// WatchLeader yields the current leader, and then each change of the leader or its value. It may skip states that have
// already passed. An error is the last item.
func (c *Client) WatchLeader(ctx context.Context, path string) iter.Seq2[Leader, error] {
	election := c.root.toServer(path)
	return observation[Leader]{
		serverPath: election,
		kind:       pb.WatchKind_WATCH_KIND_RECURSIVE,
		read:       func(ctx context.Context) (Leader, error) { return c.readLeader(ctx, election) },
		isAffected: func(leader Leader, event *pb.WatchEvent) bool {
			return leader.Token == 0 || event.Stat.GetCzxid() == leader.Token
		},
		isSame: func(a, b Leader) bool { return a.Token == b.Token && bytes.Equal(a.Value, b.Value) },
	}.values(ctx, c)
}

func (c *Client) readLeader(ctx context.Context, election string) (Leader, error) {
	// The session's read comes first, because it waits for this client's writes, such as a Proclaim that has timed out.
	if _, err := c.perform(ctx, existsRequest(election)); err != nil {
		return Leader{}, err
	}
	response, err := call(ctx, c, func(ctx context.Context) (*pb.LeaderResponse, error) {
		return pb.NewElectionsClient(c.conn).Leader(ctx, &pb.LeaderRequest{Path: election})
	})
	return Leader{Value: response.GetLeader().GetData(), Token: response.GetLeader().GetToken()}, err
}
