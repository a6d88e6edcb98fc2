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
	// stay may have ended, while the driver's is a later one.
	stay *stay
	wire sessionpb.Session_OpenClient
	// hasSent wakes the supervisor, which sleeps while the member owes nothing.
	hasSent async.Wakeup
	// isLate wakes releaseBeside.
	isLate async.Wakeup
	// responses counts replies, notices and acknowledgements, under the driver's mutex. Events do not count, because
	// they keep arriving even if the member receives no requests.
	responses int
	// receivedMark is what the channel had received at the last frame or progress, under the driver's mutex.
	receivedMark int64
}

// serveStream attaches the session to a new stream, and returns why that has ended.
func serveStream(current *stay, d *Driver) error {
	ctx, fail := context.WithCancelCause(current.ctx)
	s := &stream{Driver: d, stay: current, hasSent: async.NewWakeup(), isLate: async.NewWakeup()}
	awaitNewCredential := d.conn.WatchCredential()
	err := s.attach(ctx)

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
	return context.Cause(ctx)
}

// note passes an event of this stream to the failover, unless the client has moved on. The caller holds the mutex.
func (s *stream) note(event func(*failover, time.Time)) {
	if s.stay.ctx.Err() == nil {
		event(s.failover, time.Now())
		s.advance()
	}
}

func (s *stream) attach(ctx context.Context) (err error) {
	s.mu.Lock()
	first := s.machine.Connect(s.ttl)
	s.note((*failover).onSent)
	s.mu.Unlock()
	sent := time.Now()
	// A frame can have a large response after many others.
	s.wire, err = sessionpb.NewSessionClient(s.stay.channel).Open(ctx, grpc.MaxCallRecvMsgSize(2*transport.MessageBytesMax))
	if err != nil {
		return err
	}
	_ = s.wire.Send(first) // Recv returns the stream's error
	response, err := s.wire.Recv()
	if err != nil {
		return err
	}
	connected := response.GetConnected()
	switch {
	case connected == nil:
		err = failure.FromDetail(response.GetRefused())
	// A member before 0.9.0 ignores the request for claims.
	case !connected.WithClaims:
		err = failure.ErrOldMember
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	// Any other response shows that the member and the credential work, even if the session is rejected.
	if (err == nil || !mustLeave(failure.From(err))) && s.stay.ctx.Err() == nil {
		s.isRejected = false
		s.conn.NoteWorking(s.stay.channel)
	}
	if err != nil {
		return err
	}
	if !s.machine.Attach(connected, sent) {
		return failure.ErrLost
	}
	s.lastError = nil
	if connected.ReadOnly != nil {
		s.lastError = failure.FromDetail(connected.ReadOnly)
		s.faults.Report("writes are waiting", s.lastError)
	}
	s.failover.setTTL(s.machine.heartbeats.ttl, s.timeoutMax)
	s.receivedMark = s.stay.channel.Received()
	s.note((*failover).onAcknowledged)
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
		isBusy = s.machine.Owed() > busyOwed
		if frame.GetHeartbeat() != nil {
			s.note((*failover).onSent)
		}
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
		s.stay.channel.NoteMessage()
		s.receivedMark = s.stay.channel.Received()
		hasResponded := s.machine.Owed() < owed
		if hasResponded {
			s.responses++
		}
		if s.machine.heartbeats.acknowledgedAt.After(acknowledgedAt) {
			s.extendValidity()
			s.note((*failover).onAcknowledged)
			if len(s.machine.heartbeats.unacknowledged) > 0 {
				s.note((*failover).onSent)
			}
		} else if (hasResponded || frame.Receiving) && len(s.machine.heartbeats.unacknowledged) > 0 {
			s.note((*failover).onProgress)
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
			_, _ = pb.NewZnodesClient(s.stay.channel).Multi(ctx, &pb.MultiRequest{Operations: operations})
		}
	}
}

// supervise watches the stream while it owes responses, and returns when it must end. It counts ticks instead of reading
// the clock, because a pause of this process is not the stream's fault.
func (s *stream) supervise(ctx context.Context) error {
	const tick = ResponseDelayMax / 2
	var responses int
	var delay time.Duration
	for ctx.Err() == nil {
		s.mu.Lock()
		isIdle := s.machine.Owed() == 0
		if isIdle || s.responses != responses {
			delay = 0
		}
		responses = s.responses
		if received := s.stay.channel.Received(); received-s.receivedMark >= largeFrameBytes {
			s.receivedMark = received
			s.note((*failover).onProgress)
		}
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
		case delay >= ResponseDelayMax:
			s.hasten()
			s.isLate.Notify()
		}
		async.Sleep(ctx, tick)
		delay += tick
	}
	return context.Cause(ctx)
}
