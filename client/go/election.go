package quorate

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"math"
	"path"

	pb "quorate.invalid/quorate/quoratepb"
)

// Leader describes the leader of an election.
type Leader struct {
	// Value is what the leader has published.
	Value []byte
	// Token is the leader's fencing token, or 0 if there is no leader.
	Token uint64
}

// Campaign waits until the caller leads the election at path. An election is a lock whose holder publishes a value,
// such as its address. Close the lock to resign.
func (c *Client) Campaign(ctx context.Context, path string, value []byte) (*Lock, error) {
	return c.lock(ctx, path, requesting, &contender{mayWait: true, data: bytes.Clone(value)})
}

// Lead campaigns at path, and calls job whenever the caller becomes the leader. The job's context ends with ctx, or
// when the leadership is lost. After a loss, Lead waits for the job to return, and campaigns again.
//
// Lead resigns and returns when ctx ends or the client is closed, or with the result of a job that returns while it
// still leads.
func (c *Client) Lead(ctx context.Context, path string, value []byte, job func(context.Context, *Lock) error) error {
	for phase := requesting; ; phase = maintaining {
		lock, err := c.lock(ctx, path, phase, &contender{mayWait: true, data: bytes.Clone(value)})
		if err != nil {
			return err
		}
		if isFinished, err := lock.runJob(ctx, job); isFinished {
			return err
		}
	}
}

func (l *Lock) runJob(ctx context.Context, job func(context.Context, *Lock) error) (isFinished bool, err error) {
	defer l.Close()
	// The job's context descends from the lock's, so that it has ended before a successor can start.
	leading, cancel := context.WithCancelCause(l.held.Context)
	defer cancel(nil)
	stop := context.AfterFunc(ctx, func() { cancel(context.Cause(ctx)) })
	defer stop()
	err = job(withValuesOf{&heldContext{Context: leading, period: l.held.period}, ctx}, l)
	// A guard can reveal a loss before the handle has noticed it.
	if err != nil && leading.Err() == nil {
		if _, err := l.node.client.Txn(leading, l.Guard()); err != nil {
			return false, nil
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
	_, err := l.node.client.Txn(ctx, l.Guard(), OpSet(l.node.path, value, AnyVersion).withoutChroot())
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
	for {
		queue, err := c.perform(ctx, listRequest(election))
		if err != nil {
			return Leader{}, err
		}
		first := ""
		lowest := uint32(math.MaxUint32)
		for _, child := range queue.GetRead().GetChildren().GetChildren() {
			if number, ok := queueNumber(child.Name); ok && number <= lowest {
				lowest = number
				first = child.Name
			}
		}
		if first == "" {
			return Leader{}, kindError(pb.ErrorKind_ERROR_KIND_NO_NODE, "the election at "+election+" has no leader")
		}
		node, err := c.get(ctx, path.Join(election, first))
		// A caller that may not read the leader's node still learns that there is one.
		if errors.Is(err, ErrPermissionDenied) {
			return Leader{}, nil
		}
		// The leader may have resigned between the two reads.
		if !errors.Is(err, ErrNoNode) && node.Stat.GetCzxid() <= queue.Zxid {
			return Leader{Value: node.Data, Token: node.Stat.GetCzxid()}, err
		}
	}
}
