package transport

import (
	"context"
	"time"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// probeIntervalMin limits the rate of health checks, however many responses are late.
	probeIntervalMin = 100 * time.Millisecond
	// silenceSamples is how often the socket is sampled within the timeout. Counting samples instead of reading the clock
	// keeps a pause of this process from looking like the member's.
	silenceSamples = 8

	// uploadBytesPerSecondMin is the rate of the slowest supported link.
	uploadBytesPerSecondMin = 64 << 10
	// memberWindowBytes is a member's flow control window, and so the most data that a probe can wait behind.
	memberWindowBytes = 1 << 20
	uploadSilenceMax  = memberWindowBytes / uploadBytesPerSecondMin * time.Second
	// slowLinkMemory is how long a link counts as slow after its last slow upload.
	slowLinkMemory = time.Minute

	// rejectedStayMax is the longest stay with a member that rejects the credential. A new token needs no new
	// connection, but a new certificate does.
	rejectedStayMax = 2 * time.Second
)

var (
	errUnresponsive = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member has stopped responding")
	errNotRenewing  = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member does not renew the session")
)

// monitor is the goroutine that replaces a connection's channel.
type monitor struct {
	*Connection
	// slowUploadAt is when a member last sent nothing for the whole timeout during a large upload.
	slowUploadAt time.Time
	// rejectedStay doubles with each member that rejects the credential, because the next will probably do so too.
	rejectedStay time.Duration
}

// run replaces failed channels until ctx ends, and then closes the last one.
func (m *monitor) run(ctx context.Context) {
	defer m.install(nil, failure.ErrClosed)
	for current := m.find(ctx, departure{}); current != nil; {
		successor, err := m.use(ctx, current)
		if successor == nil && ctx.Err() != nil {
			return
		}
		m.faults.Report("replacing the connection to "+current.endpoint, err)
		if successor == nil {
			m.install(nil, current.describe(err))
			successor = m.find(ctx, departure{endpoint: current.endpoint, isStuck: err == errUnresponsive})
		}
		current = successor
	}
}

func (m *monitor) find(ctx context.Context, leaving departure) *Channel {
	return m.dialer.search(ctx, leaving, nil, func(channel *Channel, err error) {
		m.install(channel, channel.describe(err))
		m.faults.Report("cannot use "+channel.endpoint, err)
	})
}

// use installs a channel, and returns when it has failed or has a successor.
func (m *monitor) use(ctx context.Context, current *Channel) (successor *Channel, err error) {
	ctx, giveUp := context.WithCancel(ctx)
	defer giveUp()
	current.FoundAt = time.Now()
	current.inUse = ctx
	current.successors = make(chan *Channel)
	m.install(current, nil)

	failed := make(chan error, 1)
	go func() { failed <- m.awaitFailure(ctx, current) }()
	select {
	case err := <-failed:
		return nil, err
	case successor := <-current.successors:
		giveUp()
		<-failed
		return successor, errNotRenewing
	}
}

// awaitFailure probes the member whenever a response is late or a call has failed, until a probe fails.
func (m *monitor) awaitFailure(ctx context.Context, current *Channel) error {
	for async.Sleep(ctx, probeIntervalMin) {
		select {
		case <-m.needsProbe:
		case <-ctx.Done():
		}
		if err := m.probe(ctx, current); err != nil {
			return err
		}
		if !m.IsRejected() {
			m.rejectedStay = 0
		}
		if current.isRejected.Load() {
			// A stream that works would not wake the monitor again, so it waits out the stay here.
			async.Sleep(ctx, m.rejectedStay-time.Since(current.FoundAt))
		}
		// Check again, because the member may have accepted a new token meanwhile.
		if current.isRejected.Load() {
			m.rejectedStay = min(max(2*m.rejectedStay, probeIntervalMin), rejectedStayMax)
			return failure.ErrAuthFailed
		}
	}
	return ctx.Err()
}

// probe gives a live member something to send. Its response may wait behind data for as long as any bytes arrive.
func (m *monitor) probe(ctx context.Context, current *Channel) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	result := make(chan error, 1)
	go func() { result <- current.check(ctx) }()

	interval := m.config.HealthTimeout / silenceSamples
	var silence time.Duration
	for !m.isTooLong(silence) {
		before := current.Received()
		select {
		case err := <-result:
			return err
		case <-time.After(interval):
		}
		silence += interval
		if current.Received() != before {
			silence = 0
		}
	}
	return errUnresponsive
}

// isTooLong decides whether a member that sends nothing is dead. During a large upload, a slow link looks like a frozen
// member. The first time, the client blames the member, which at worst restarts the upload. After that, it waits.
func (m *monitor) isTooLong(silence time.Duration) bool {
	if silence < m.config.HealthTimeout {
		return false
	}
	if silence >= min(m.UploadTime(), uploadSilenceMax) {
		return true
	}
	isLinkSlow := time.Since(m.slowUploadAt) < slowLinkMemory
	m.slowUploadAt = time.Now()
	return !isLinkSlow
}
