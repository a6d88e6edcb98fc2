package session

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/transport"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// stallTimeout replaces a stream that delivers nothing although its connection is healthy, as behind an HTTP/2 proxy.
const stallTimeout = 10 * time.Second

var (
	errStalled           = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the session's stream delivers nothing")
	errCredentialChanged = errors.New("the token file has changed")
)

// stream moves frames between a keeper's machine and one call of Session.Open.
type stream struct {
	*Keeper
	wire sessionpb.Session_OpenClient
	// hasSent wakes the supervisor, which sleeps while the member owes nothing.
	hasSent async.Wakeup
	// isLate wakes releaseBeside.
	isLate async.Wakeup
	// The keeper's mutex guards these counters. Events are no responses, because they also arrive if only the requests
	// are lost.
	frames, responses int
}

// serveStream attaches the session to a new stream, and returns why that has ended.
func serveStream(ctx context.Context, k *Keeper, timeout time.Duration) error {
	channel, err := k.conn.Await(ctx)
	if err != nil {
		return err
	}
	// Such a member would open a session that is of no use.
	if state, _ := k.conn.Observe(); errors.Is(state.Err, failure.ErrOldMember) {
		return state.Err
	}
	ctx, fail := context.WithCancelCause(ctx)
	s := &stream{Keeper: k, hasSent: async.NewWakeup(), isLate: async.NewWakeup()}
	awaitNewCredential := k.conn.WatchCredential()
	stalled := time.AfterFunc(timeout, func() { fail(errStalled) })
	late := time.AfterFunc(transport.ResponseDelayMax, k.conn.NoteDelay)
	err = s.attach(ctx, channel)
	stalled.Stop()
	late.Stop()

	var tasks sync.WaitGroup
	if err == nil {
		tasks.Go(func() { s.sendFrames(ctx) })
		tasks.Go(func() { s.releaseBeside(ctx, channel) })
		tasks.Go(func() { fail(s.supervise(ctx, timeout)) })
		tasks.Go(func() {
			// A new stream has exactly the new credential's rights. Adding it to this one could keep the old rights.
			if awaitNewCredential(ctx) {
				k.update(func() { k.machine.stream = finishing })
				s.hasSent.Notify()
			}
		})
		err = s.receiveFrames()
	}
	fail(err)
	tasks.Wait()
	err = context.Cause(ctx)
	k.conn.NoteFailure(channel, failure.From(err))
	return err
}

func (s *stream) attach(ctx context.Context, channel *transport.Channel) (err error) {
	s.mu.Lock()
	first := s.machine.Connect(s.ttl)
	s.mu.Unlock()
	sent := time.Now()
	// A frame can have a large response after many others.
	s.wire, err = sessionpb.NewSessionClient(channel).Open(ctx, grpc.MaxCallRecvMsgSize(2*transport.MessageBytesMax))
	if err != nil {
		return err
	}
	_ = s.wire.Send(first) // Recv returns the stream's error
	response, err := s.wire.Recv()
	if err != nil {
		return err
	}
	connected := response.GetConnected()
	if connected == nil {
		return failure.FromDetail(response.GetRefused())
	}
	if !connected.WithClaims {
		return failure.ErrOldMember
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.machine.Attach(connected, sent) {
		return failure.ErrLost
	}
	s.lastError = nil
	if connected.ReadOnly != nil {
		s.lastError = failure.FromDetail(connected.ReadOnly)
		s.faults.Report("writes are waiting", s.lastError)
	}
	s.extendValidity()
	return nil
}

func (s *stream) sendFrames(ctx context.Context) {
	heartbeat := time.AfterFunc(0, s.hasWork.Notify)
	defer heartbeat.Stop()
	var dueAt time.Time
	isBusy := false
	for {
		// Callers that have just got their replies are about to submit again. Let them share the frame.
		if isBusy {
			runtime.Gosched()
		}
		s.mu.Lock()
		frame := s.machine.NextFrame(time.Now())
		isBusy = s.machine.Owed() > 2
		if next := s.machine.heartbeats.dueAt; !next.Equal(dueAt) {
			dueAt = next
			heartbeat.Reset(time.Until(dueAt))
		}
		s.mu.Unlock()
		if frame != nil {
			s.hasSent.Notify()
			// Recv returns the stream's error.
			if s.wire.Send(frame) != nil {
				return
			}
			continue
		}
		select {
		case <-s.hasWork:
		case <-ctx.Done():
			return
		}
	}
}

func (s *stream) receiveFrames() error {
	for {
		frame, err := s.wire.Recv()
		if err != nil {
			return err
		}
		s.mu.Lock()
		owed := s.machine.Owed()
		renewedAt := s.machine.heartbeats.renewedAt
		detail := s.machine.Receive(frame)
		s.frames++
		if s.machine.Owed() < owed {
			s.responses++
			s.conn.NoteResponse()
		}
		if s.machine.heartbeats.renewedAt.After(renewedAt) {
			s.extendValidity()
		}
		if s.machine.Queued() > 0 || frame.NeedsReceipt {
			s.hasWork.Notify()
		}
		s.mu.Unlock()
		if detail != nil {
			return failure.FromDetail(detail)
		}
	}
}

// releaseBeside repeats releases as calls of their own, because other clients must not wait for this one's large writes.
func (s *stream) releaseBeside(ctx context.Context, channel *transport.Channel) {
	for {
		select {
		case <-s.isLate:
		case <-ctx.Done():
			return
		}
		s.mu.Lock()
		operations := s.machine.claims.pendingReleases()
		s.mu.Unlock()
		if len(operations) > 0 {
			// A notice reports the success. After a failure, the release on the stream still applies.
			_, _ = pb.NewZnodesClient(channel).Multi(ctx, &pb.MultiRequest{Operations: operations})
		}
	}
}

// supervise has the member checked while responses are late, and returns when the stream must end. It counts ticks
// instead of reading the clock, because a pause of this process is not the stream's fault.
func (s *stream) supervise(ctx context.Context, timeout time.Duration) error {
	const tick = transport.ResponseDelayMax / 2
	var frames, responses int
	var silence, delay time.Duration
	for ctx.Err() == nil {
		s.mu.Lock()
		isIdle := s.machine.Owed() == 0
		isFinished := s.machine.stream == finishing && (s.machine.InFlight() == 0 || delay > timeout/10)
		if isIdle || s.frames != frames {
			silence = 0
		}
		if isIdle || s.responses != responses {
			delay = 0
		}
		frames = s.frames
		responses = s.responses
		owesHeartbeat := len(s.machine.heartbeats.unacknowledged) > 0
		s.mu.Unlock()

		switch {
		case isFinished:
			return errCredentialChanged
		case silence > timeout && owesHeartbeat:
			return errStalled
		case isIdle:
			select {
			case <-s.hasSent:
			case <-ctx.Done():
			}
		case delay >= transport.ResponseDelayMax:
			s.conn.NoteDelay()
			s.isLate.Notify()
		}
		async.Sleep(ctx, tick)
		silence += tick
		delay += tick
	}
	return context.Cause(ctx)
}
