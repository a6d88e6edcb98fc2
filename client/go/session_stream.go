package quorate

import (
	"context"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	sessionTick = 250 * time.Millisecond
	// stallTimeout replaces a stream that delivers nothing although its connection is healthy, as behind an HTTP/2
	// proxy. It grows with each attempt, in case a large message takes that long.
	stallTimeout = 10 * time.Second
)

var errStalled = kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the session's stream delivers nothing")

// serveStream attaches the session to a new stream, and serves it. It returns nil if the client has ended the stream.
func (s *sessionKeeper) serveStream(ctx context.Context, stalls int) (err error) {
	conn := s.client.conn
	used, err := conn.await(ctx)
	if err != nil {
		return err
	}
	var pumps sync.WaitGroup
	ctx, fail := context.WithCancelCause(ctx)
	defer func() {
		fail(err)
		pumps.Wait()
		if err != nil {
			err = context.Cause(ctx)
			conn.noteFailure(used, fromStatus(err))
		}
	}()

	timeout := stallTimeout * time.Duration(1+min(stalls, 5))
	credential := conn.login.current()
	handshake := time.AfterFunc(timeout, func() { fail(errStalled) })
	stream, lease, err := s.attach(ctx, used)
	handshake.Stop()
	if err != nil {
		return err
	}
	pumps.Go(func() { s.sendFrames(ctx, stream) })
	pumps.Go(func() { fail(s.receiveFrames(stream)) })
	return s.supervise(ctx, lease, credential, timeout)
}

func (s *sessionKeeper) attach(ctx context.Context, used *channel) (sessionpb.Session_OpenClient, *lease, error) {
	s.mu.Lock()
	first := s.machine.Connect(toMillis(s.client.config.TTL))
	s.mu.Unlock()
	var features *pb.GetFeaturesResponse
	var err error
	slow := time.AfterFunc(responseDelayMax, s.client.conn.suspicion.notify)
	defer slow.Stop()
	if first.Connect.Resume == nil {
		if features, err = pb.NewRegistryClient(used).GetFeatures(ctx, &pb.GetFeaturesRequest{}); err != nil {
			return nil, nil, err
		}
	}
	sent := time.Now()
	// A frame can have a large response after many others.
	stream, err := sessionpb.NewSessionClient(used).Open(ctx, grpc.MaxCallRecvMsgSize(2*messageBytesMax))
	if err != nil {
		return nil, nil, err
	}
	_ = stream.Send(first) // Recv returns the stream's error
	response, err := stream.Recv()
	if err != nil {
		return nil, nil, err
	}
	connected := response.GetConnected()
	if connected == nil {
		return nil, nil, fromDetail(response.GetRefused())
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.machine.Attach(connected, sent) {
		return nil, nil, ErrLost
	}
	now := time.Now()
	if s.term == nil {
		wire := &pb.Lease{SessionId: connected.SessionId, Password: connected.Password, TtlMs: connected.TimeoutMs}
		lease := newLease(s.client, wire, maintaining)
		s.term = &term{lease: lease, grantsAt: now.Add(restoreDelay(features, lease.ttl()))}
	}
	s.receivedAt = now
	s.idleUntil = now.Add(sessionIdleTimeout)
	s.refusedUntil = time.Time{}
	s.extendValidity()
	s.setFault(nil)
	return stream, s.term.lease, nil
}

func (s *sessionKeeper) sendFrames(ctx context.Context, stream sessionpb.Session_OpenClient) {
	isBusy := false
	for {
		// Callers that have just got their replies are about to submit again. Let them share the frame.
		if isBusy {
			runtime.Gosched()
		}
		s.mu.Lock()
		frame := s.machine.NextFrame(time.Now())
		isBusy = s.machine.InFlight() > 2
		s.mu.Unlock()
		if frame != nil {
			// Recv returns the stream's error.
			if stream.Send(frame) != nil {
				return
			}
			continue
		}
		select {
		case <-s.wake:
		case <-ctx.Done():
			return
		}
	}
}

func (s *sessionKeeper) receiveFrames(stream sessionpb.Session_OpenClient) error {
	for {
		frame, err := stream.Recv()
		if err != nil {
			return err
		}
		s.mu.Lock()
		s.receivedAt = time.Now()
		deadline := s.machine.ValidUntil()
		inFlight := s.machine.InFlight()
		failure := s.machine.Receive(frame, s.receivedAt)
		// Events do not count, because they also arrive if only the requests are lost.
		if s.machine.InFlight() < inFlight {
			s.client.conn.noteResponse()
		}
		if s.machine.ValidUntil().After(deadline) {
			s.extendValidity()
			s.client.conn.noteRenewal()
		}
		if s.machine.Pending() > s.machine.InFlight() {
			s.wake.notify()
		}
		s.mu.Unlock()
		if failure != nil {
			return fromDetail(failure)
		}
	}
}

// supervise does all that depends on time, and returns when the stream must end.
func (s *sessionKeeper) supervise(ctx context.Context, lease *lease, credential string, timeout time.Duration) error {
	conn := s.client.conn
	ticked := time.Now()
	var extended time.Time
	for sleep(ctx, min(sessionTick, lease.ttl()/20)) {
		isOutdated := conn.login.current() != credential
		s.mu.Lock()
		now := time.Now()
		// A pause of this process is not the stream's fault.
		if now.Sub(ticked) > timeout/2 {
			s.receivedAt = now
		}
		ticked = now
		// A new stream has exactly the new credential's rights. Adding it to this one could keep the old rights too.
		if isOutdated {
			s.machine.Pause()
		}
		isFinished := s.isDispensable(now) || isOutdated && s.machine.InFlight() == 0
		isStalled := now.Sub(s.receivedAt) > timeout
		hasHandles := s.pins > 0
		replyDelay, heartbeatDelay := s.machine.Delays(now)
		if s.machine.IsWriting() && replyDelay > s.client.config.HealthTimeout {
			s.divertReads()
		}
		// A stream's requests cannot be cancelled, so large replies can fill it long after their callers have left.
		if max(replyDelay, heartbeatDelay) > responseDelayMax && s.machine.HasAbandonedReads() {
			s.divertReads()
		}
		s.mu.Unlock()

		if isFinished {
			return nil
		}
		if isStalled {
			return errStalled
		}
		s.wake.notify() // a heartbeat may be due
		if max(replyDelay, heartbeatDelay) > responseDelayMax {
			conn.suspicion.notify()
		}
		if hasHandles && min(heartbeatDelay, now.Sub(extended)) > lease.ttl()/10 {
			extended = now
			s.extendBesideStream(ctx, lease)
		}
	}
	return context.Cause(ctx)
}

// extendBesideStream renews the session while large messages hold up the stream's heartbeats.
func (s *sessionKeeper) extendBesideStream(ctx context.Context, lease *lease) {
	ctx, cancel := context.WithTimeout(ctx, min(lease.ttl()/2, stallTimeout/3))
	defer cancel()
	sent := time.Now()
	if _, err := pb.NewLocksClient(s.client.conn).Extend(ctx, &pb.ExtendRequest{Lease: lease.wire}); err == nil {
		s.update(func() {
			s.machine.Confirm(sent)
			s.extendValidity()
		})
	}
}
