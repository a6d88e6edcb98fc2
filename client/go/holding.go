package quorate

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"time"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// bypassesMax limits the releases that have a stream of their own.
const bypassesMax = 32

// holding is one ephemeral node in one session. It belongs to the task of its handle.
type holding struct {
	client *Client
	term   *term
	// path is the server's, and token is the zxid that created the node.
	path   string
	token  uint64
	isLock bool
	// isHeld is set while the application may rely on the node.
	isHeld atomic.Bool
	// doubt asks the task to verify the node.
	doubt      wakeup
	isReplaced atomic.Bool

	isGone      bool
	deniedSince time.Time
}

// submit queues requests in the node's session.
func (n *holding) submit(requests ...*sessionpb.Request) ([]*session.Call, error) {
	var calls []*session.Call
	for _, request := range requests {
		call, err := n.newCall(request)
		if err != nil {
			return nil, err
		}
		calls = append(calls, &call)
	}
	return calls, n.client.session.submit(calls...)
}

// newCall ties a request to the session. No read needs to be linearizable: a member that has this node also has all
// earlier ones.
func (n *holding) newCall(request *sessionpb.Request) (session.Call, error) {
	request.Consistency = sessionConsistency
	call, err := newSessionCall(request)
	call.Session = n.term.id()
	return call, err
}

func (n *holding) exchange(ctx context.Context, request *sessionpb.Request) (*sessionpb.Reply, error) {
	call, err := n.newCall(request)
	if err != nil {
		return nil, err
	}
	return n.client.session.exchange(ctx, call)
}

// awaitCreation takes the node from a create, or from the end of a transaction.
func (n *holding) awaitCreation(ctx context.Context, call *session.Call) error {
	keeper := n.client.session
	// A write in flight may create the node even if ctx has ended. The task must learn of it to delete it.
	keeper.wait(ctx, call)
	<-call.Done
	reply, err := keeper.outcome(call)
	if errors.Is(err, ErrOutcomeUnknown) {
		keeper.update(func() { n.term.orphans++ })
	}
	if err != nil {
		return err
	}
	result := reply.GetWrite()
	if results := result.GetMulti().GetResults(); len(results) > 0 {
		result = results[len(results)-1]
	}
	n.path = result.GetCreated().GetPath()
	n.token = result.GetCreated().GetStat().GetCzxid()
	keeper.track(n)
	return nil
}

// verify fails with ErrLost if the node is gone.
func (n *holding) verify(ctx context.Context) error {
	reply, err := n.exchange(ctx, existsRequest(n.path))
	if errors.Is(err, ErrNoNode) || err == nil && reply.GetRead().GetExists().GetCzxid() != n.token {
		n.isGone = true
		return ErrLost
	}
	return err
}

// verifyByName is like verify, but needs no right to read the node.
func (n *holding) verifyByName(ctx context.Context) error {
	list := &sessionpb.Request_Ephemerals{Ephemerals: &pb.Ephemerals{Prefix: n.path}}
	reply, err := n.exchange(ctx, &sessionpb.Request{Operation: list})
	if n.isReplaced.Load() || err == nil && !slices.Contains(reply.GetRead().GetEphemerals().GetPaths(), n.path) {
		n.isGone = true
		return ErrLost
	}
	return err
}

// tolerate returns nil for a read's error that may pass. A denial that lasts for a TTL costs the node, so that a client
// without rights does not block the others.
func (n *holding) tolerate(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err == nil:
		n.deniedSince = time.Time{}
		return nil
	case isFinal(err, maintaining):
		return err
	}
	n.client.faults.report("retrying after "+fromStatus(err).Kind.String(), err)
	if !errors.Is(err, ErrPermissionDenied) {
		return nil
	}
	limit := n.term.lease.ttl() - n.term.lease.stopMargin()
	if n.deniedSince.IsZero() {
		n.deniedSince = time.Now()
		time.AfterFunc(limit, n.doubt.notify)
	}
	if time.Since(n.deniedSince) >= limit {
		return ErrLost
	}
	return nil
}

// release returns once the node is gone, and unpins the session. It does not give up, because the node lasts as long as
// the session.
func (n *holding) release() error {
	keeper := n.client.session
	isOrphan := false
	defer func() {
		keeper.untrack(n)
		if isOrphan {
			keeper.update(func() { n.term.orphans-- })
		} else {
			keeper.unpin()
		}
	}()
	var delays backoff
	for began := time.Now(); !n.isGone; {
		err := n.delete()
		switch {
		case err == nil, errors.Is(err, ErrGuardFailed), errors.Is(err, ErrNoNode):
			return nil
		case n.client.open.Err() != nil:
			<-keeper.done
			return keeper.closeErr
		// Another task is ending the session. Do the same, so that the node is gone on return.
		case errors.Is(err, ErrLost) && isOrphan && !n.isGone:
			return n.term.lease.releaseWithin(n.term.lease.ttl())
		case errors.Is(err, ErrLost):
			return nil
		case isFinal(err, requesting) && !isOrphan:
			isOrphan = true
			keeper.update(func() { n.term.orphans++ })
			keeper.unpin()
		}
		if isOrphan && n.isLock {
			keeper.unblockLock(n.term, time.Since(began))
		}
		n.client.faults.report("retrying a release after "+fromStatus(err).Kind.String(), err)
		sleep(n.client.open, delays.next())
	}
	return nil
}

func (n *holding) delete() error {
	// The guard spares another node of the same name, and makes the request idempotent.
	err := n.sendUrgently(multiRequest(GuardCreated(n.path, n.token), OpDelete(n.path, AnyVersion)))
	if failure, ok := errors.AsType[*Error](err); !ok || !failure.Is(ErrPermissionDenied) ||
		failure.Detail.GetOperation() != 0 {
		return err
	}
	// Only the guard may need the right that is missing.
	if err := n.verifyByName(n.client.open); err != nil {
		return err
	}
	_, err = n.exchange(n.client.open, multiRequest(OpDelete(n.path, AnyVersion)))
	return err
}

// sendUrgently makes an idempotent transaction. If the stream is slow, it also sends it as a call of its own.
func (n *holding) sendUrgently(request *sessionpb.Request) error {
	c := n.client
	call, err := n.newCall(request)
	if err != nil {
		return err
	}
	call.IsUrgent = true
	if err := c.session.submit(&call); err != nil {
		return err
	}
	for {
		select {
		case <-call.Done:
			_, err := c.session.outcome(&call)
			return err
		case <-time.After(responseDelayMax):
		}
		select {
		case <-call.Done:
		case c.bypasses <- struct{}{}:
			ctx, cancel := context.WithTimeout(c.open, c.config.HealthTimeout)
			_, err := unaryWrite(ctx, pb.NewZnodesClient(c.conn), request, nil)
			cancel()
			<-c.bypasses
			if err == nil || fromStatus(err).Is(ErrGuardFailed) {
				c.session.abandon(&call)
				return nil
			}
		}
	}
}
