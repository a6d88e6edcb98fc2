package quorate

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// responseDelayMax is how late a response may be before the client checks its member's health.
	responseDelayMax = 400 * time.Millisecond
	// quietPeriodMax is how long the client trusts a member that has confirmed no renewal.
	quietPeriodMax   = 2500 * time.Millisecond
	checkIntervalMin = 100 * time.Millisecond
	// longCallsMax leaves some of a connection's 4,096 streams for short calls, such as releases.
	longCallsMax = 4032
)

// connection keeps one channel to a healthy member. Heartbeats and renewals show that health, so it is checked only
// when they are absent or a call is late. A failed check replaces the channel even if there is only one endpoint,
// because gRPC would keep a connection to a frozen member or a dead host. Closing the old channel fails its calls and
// streams, which then retry on the new one.
type connection struct {
	config Config
	dialer *memberDialer
	login  *login
	faults *faultLog

	// current is nil while no member has responded or failed since the last channel was closed.
	current   atomic.Pointer[channel]
	suspicion wakeup
	renewals  wakeup
	longCalls atomic.Int32
	// respondedAt is the time of the last renewal or reply.
	respondedAt atomic.Pointer[time.Time]

	mu      sync.Mutex
	state   ConnectionState
	changed broadcast
}

type channel struct {
	*grpc.ClientConn
	endpoint string
	// isRejected is set once the member has rejected the credential, which another member may accept.
	isRejected atomic.Bool
}

// start connects in the background, and returns the function that closes the connection.
func (c *connection) start() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var tasks sync.WaitGroup
	c.dialer.names.start(ctx, c.dialer.endpoints.addresses, &tasks)
	tasks.Go(func() { c.monitor(ctx) })
	return func() {
		cancel()
		tasks.Wait()
	}
}

func (c *connection) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	current, err := c.await(ctx)
	if err != nil {
		return err
	}
	delay := responseDelayMax
	if waiting, ok := request.(interface{ GetWaitMs() uint32 }); ok {
		delay += fromMillis(waiting.GetWaitMs())
	}
	late := time.AfterFunc(delay, c.suspicion.notify)
	defer late.Stop()
	err = current.Invoke(ctx, method, request, reply, options...)
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		c.suspicion.notify()
	}
	return err
}

func (c *connection) NewStream(
	ctx context.Context, stream *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	current, err := c.await(ctx)
	if err != nil {
		return nil, err
	}
	return current.NewStream(ctx, stream, method, options...)
}

// await returns the current channel once there is one.
func (c *connection) await(ctx context.Context) (*channel, error) {
	for {
		state, changed := c.observe()
		if current := c.current.Load(); current != nil {
			return current, nil
		}
		if state.Err == ErrClosed {
			return nil, status.Error(codes.Canceled, ErrClosed.Error())
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

func (c *connection) observe() (ConnectionState, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state, c.changed.next()
}

// install replaces the channel. Calls also use one that has failed, so that they get its error.
func (c *connection) install(next *channel, err error) {
	c.mu.Lock()
	old := c.current.Swap(next)
	c.state = ConnectionState{Err: err}
	if err == nil {
		c.state = ConnectionState{Connected: true, Endpoint: next.endpoint}
	}
	c.changed.notify()
	c.mu.Unlock()
	if old != nil {
		old.Close()
	}
}

// reserveLongCall takes one of the streams for watches and renewals, until the result is called.
func (c *connection) reserveLongCall() (release func(), err error) {
	release = func() { c.longCalls.Add(-1) }
	if c.longCalls.Add(1) > longCallsMax {
		release()
		const format = "a client can have %d registrations, followed services and watches without a session"
		return nil, kindError(pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, fmt.Sprintf(format, longCallsMax))
	}
	return release, nil
}

func (c *connection) noteResponse() { c.respondedAt.Store(new(time.Now())) }

func (c *connection) noteRenewal() {
	c.noteResponse()
	c.renewals.notify()
}

// noteFailure starts a health check if another member might not have failed the call.
func (c *connection) noteFailure(used *channel, failure *Error) {
	if failure.Is(ErrAuthFailed) && used != nil {
		used.isRejected.Store(true)
	}
	if failure.Is(ErrAuthFailed) || failure.Is(ErrUnavailable) {
		c.suspicion.notify()
	}
}

// monitor replaces failed channels until ctx ends, and then closes the last one.
func (c *connection) monitor(ctx context.Context) {
	defer c.install(nil, ErrClosed)
	for c.dialer.search(ctx, c.install) {
		current := c.current.Load()
		err := c.awaitFailure(ctx, current)
		if ctx.Err() != nil {
			return
		}
		c.install(nil, current.describe(err))
		c.faults.report("replacing the connection to "+current.endpoint, err)
	}
}

func (c *connection) awaitFailure(ctx context.Context, current *channel) error {
	quietPeriod := min(max(c.config.TTL/4, time.Second), quietPeriodMax)
	for sleep(ctx, checkIntervalMin) {
		select {
		case <-c.renewals:
			continue
		case <-c.suspicion:
		case <-time.After(quietPeriod):
		case <-ctx.Done():
		}
		if err := c.checkUnlessBusy(ctx, current); err != nil {
			return err
		}
	}
	return ctx.Err()
}

// checkUnlessBusy counts the timeout from the last response. A connection that still delivers responses is only busy,
// and a new one would add to the load.
func (c *connection) checkUnlessBusy(ctx context.Context, current *channel) (err error) {
	for timeout := c.config.HealthTimeout; timeout > 0; {
		before := c.respondedAt.Load()
		err = current.check(ctx, timeout)
		last := c.respondedAt.Load()
		if status.Code(err) != codes.DeadlineExceeded || last == before {
			break
		}
		timeout = c.config.HealthTimeout - time.Since(*last)
	}
	return err
}

func (c *channel) check(ctx context.Context, timeout time.Duration) error {
	if c.isRejected.Load() {
		return ErrAuthFailed
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	response, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{})
	if err == nil && response.Status != health.HealthCheckResponse_SERVING {
		return kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member has no quorum, or is starting or stopping")
	}
	return err
}

// describe adds the endpoint to the error of a check.
func (c *channel) describe(err error) error {
	failure := *fromStatus(err)
	failure.Message = c.endpoint + ": " + failure.Message
	return &failure
}
