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

const (
	// finishTimeout is how long a stream with an outdated credential waits for each of its last replies.
	finishTimeout = time.Second
	// A stream that owes more responses than busyOwed has concurrent callers.
	busyOwed = 2
)

var errCredentialChanged = errors.New("the token file has changed")

// stream moves frames between a driver's machine and one call of Session.Open.
type stream struct {
	*Driver
	channel *transport.Channel
	wire    sessionpb.Session_OpenClient
	// hasSent wakes the supervisor, which sleeps while the member owes nothing.
	hasSent async.Wakeup
	// isLate wakes releaseBeside.
	isLate async.Wakeup
	// responses counts replies, notices and acknowledgements, under the driver's mutex. Events do not count, because
	// they keep arriving even if the member receives no requests.
	responses int
}

// serveStream attaches the session to a new stream, and returns why that has ended.
func serveStream(ctx context.Context, d *Driver) error {
	channel, err := d.conn.Await(ctx)
	if err != nil {
		return err
	}
	// A member before 0.9.0 would open a session, but could not serve claims.
	if state, _ := d.conn.Observe(); errors.Is(state.Err, failure.ErrOldMember) {
		return state.Err
	}
	ctx, fail := context.WithCancelCause(ctx)
	s := &stream{Driver: d, channel: channel, hasSent: async.NewWakeup(), isLate: async.NewWakeup()}
	awaitNewCredential := d.conn.WatchCredential()
	err = s.attach(ctx)

	var tasks sync.WaitGroup
	if err == nil {
		tasks.Go(func() { s.sendFrames(ctx) })
		tasks.Go(func() { s.releaseBeside(ctx) })
		tasks.Go(func() { fail(s.supervise(ctx)) })
		tasks.Go(func() {
			// A new stream has exactly the new credential's rights. Adding it to this one could keep the old rights.
			if awaitNewCredential(ctx) {
				d.update(func() { d.machine.stream = finishing })
				s.hasSent.Notify()
			}
		})
		err = s.receiveFrames()
	}
	fail(err)
	tasks.Wait()
	err = context.Cause(ctx)
	d.conn.NoteFailure(channel, failure.From(err))
	return err
}

func (s *stream) attach(ctx context.Context) (err error) {
	defer s.probeWhileWaiting(ctx)()
	s.mu.Lock()
	s.progress = progress{bytesAtFrame: s.channel.Received()}
	s.conn.NoteUpload(0)
	first := s.machine.Connect(s.ttl)
	s.mu.Unlock()
	sent := time.Now()
	// A frame can have a large response after many others.
	s.wire, err = sessionpb.NewSessionClient(s.channel).Open(ctx, grpc.MaxCallRecvMsgSize(2*transport.MessageBytesMax))
	if err != nil {
		return err
	}
	_ = s.wire.Send(first) // Recv returns the stream's error
	response, err := s.wire.Recv()
	if err != nil {
		return err
	}
	// Any other response shows that the credential works, even if the session is rejected.
	if response.GetRefused().GetKind() != pb.ErrorKind_ERROR_KIND_AUTH_FAILED {
		s.conn.NoteAccepted(s.channel)
	}
	connected := response.GetConnected()
	if connected == nil {
		return failure.FromDetail(response.GetRefused())
	}
	// A member before 0.9.0 ignores the request for claims.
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

// probeWhileWaiting requests health checks at intervals, until the returned function is called.
func (s *stream) probeWhileWaiting(ctx context.Context) context.CancelFunc {
	ctx, stop := context.WithCancel(ctx)
	s.tasks.Go(func() {
		for async.Sleep(ctx, transport.ResponseDelayMax) {
			s.conn.NoteDelay()
		}
	})
	return stop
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
		isBusy = s.machine.Owed() > busyOwed
		s.conn.NoteUpload(s.machine.bytesInFlight)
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
		acknowledgedAt := s.machine.heartbeats.acknowledgedAt
		detail := s.machine.Receive(frame)
		s.channel.NoteMessage()
		s.progress.bytesAtFrame = s.channel.Received()
		if s.machine.Owed() < owed {
			s.responses++
			s.conn.NoteUpload(s.machine.bytesInFlight)
		}
		if s.machine.heartbeats.acknowledgedAt.After(acknowledgedAt) {
			s.extendValidity()
		}
		// Replies make room for queued calls.
		if s.machine.Queued() > 0 || frame.NeedsReceipt {
			s.hasWork.Notify()
		}
		s.mu.Unlock()
		if detail != nil {
			return failure.FromDetail(detail)
		}
	}
}

// releaseBeside repeats late releases as unary calls, because other clients must not wait for this one's large writes.
func (s *stream) releaseBeside(ctx context.Context) {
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
			_, _ = pb.NewZnodesClient(s.channel).Multi(ctx, &pb.MultiRequest{Operations: operations})
		}
	}
}

// supervise requests health checks while responses are late, and returns when the stream must end. It counts ticks
// instead of reading the clock, because a pause of this process is not the stream's fault.
func (s *stream) supervise(ctx context.Context) error {
	const tick = transport.ResponseDelayMax / 2
	var responses int
	var delay time.Duration
	for ctx.Err() == nil {
		s.mu.Lock()
		isIdle := s.machine.Owed() == 0
		if isIdle || s.responses != responses {
			delay = 0
		}
		responses = s.responses
		s.progress.delay = delay
		isFinished := s.machine.stream == finishing && (s.machine.InFlight() == 0 || delay > finishTimeout)
		s.mu.Unlock()

		switch {
		case isFinished:
			return errCredentialChanged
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
		delay += tick
	}
	return context.Cause(ctx)
}
