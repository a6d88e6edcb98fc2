// Package transport keeps one gRPC connection to a healthy member, with the client's credentials.
package transport

import (
	"context"
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// ResponseDelayMax is how late a response may be before the client checks its member's health.
	ResponseDelayMax = 400 * time.Millisecond
	checkIntervalMin = 100 * time.Millisecond
	// longCallsMax leaves some of a connection's 4,096 streams for short calls, such as renewals.
	longCallsMax = 4032
)

// Options has the fields of quorate.Config that concern the connection.
type Options struct {
	// Addresses has each endpoint as HOST:PORT.
	Addresses                 []string
	UsesTLS                   bool
	TLS                       *tls.Config
	CAFile, CertFile, KeyFile string
	Token, TokenFile          string
	HealthTimeout             time.Duration
	DialOptions               []grpc.DialOption
}

// State has the fields of quorate.ConnectionState.
type State struct {
	Connected bool
	Endpoint  string
	Err       error
}

// Connection keeps one channel to a healthy member. The session's heartbeats show that health, so it is checked only
// when a response is late. A failed check replaces the channel even if there is only one endpoint,
// because gRPC would keep a connection to a frozen member or a dead host. Closing the old channel fails its calls and
// streams, which then retry on the new one.
type Connection struct {
	config Options
	dialer *memberDialer
	login  *login
	faults *failure.Log
	stop   context.CancelFunc
	tasks  sync.WaitGroup

	// current is nil while no member has responded or failed since the last channel was closed.
	current   atomic.Pointer[Channel]
	suspicion async.Wakeup
	longCalls atomic.Int32
	// respondedAt is the time of the session's last reply or acknowledged heartbeat.
	respondedAt atomic.Pointer[time.Time]

	mu      sync.Mutex
	state   State
	changed async.Broadcast
}

// Channel is a connection to one endpoint.
type Channel struct {
	*grpc.ClientConn
	endpoint string
	// isRejected is set once the member has rejected the credential, which another member may accept.
	isRejected atomic.Bool
}

// Connect checks the options, and connects in the background.
func Connect(config Options, faults *failure.Log) (*Connection, error) {
	login, err := newLogin(config)
	if err != nil {
		return nil, err
	}
	dialer, err := newMemberDialer(config, login, faults)
	if err != nil {
		return nil, err
	}
	ctx, stop := context.WithCancel(context.Background())
	c := &Connection{config: config, dialer: dialer, login: login, faults: faults, stop: stop, suspicion: async.NewWakeup()}
	unreached := "no connection to " + strings.Join(config.Addresses, " or ") + " is established yet"
	c.state.Err = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, unreached)
	dialer.names.start(ctx, config.Addresses, &c.tasks)
	c.tasks.Go(func() { c.monitor(ctx) })
	return c, nil
}

// Close fails all calls, and waits for the connection's goroutines.
func (c *Connection) Close() {
	c.stop()
	c.tasks.Wait()
}

func (c *Connection) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	current, err := c.Await(ctx)
	if err != nil {
		return err
	}
	delay := ResponseDelayMax
	if waiting, ok := request.(interface{ GetWaitMs() uint32 }); ok {
		delay += time.Duration(waiting.GetWaitMs()) * time.Millisecond
	}
	late := time.AfterFunc(delay, c.suspicion.Notify)
	defer late.Stop()
	err = current.Invoke(ctx, method, request, reply, options...)
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		c.suspicion.Notify()
	}
	return err
}

func (c *Connection) NewStream(
	ctx context.Context, stream *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	current, err := c.Await(ctx)
	if err != nil {
		return nil, err
	}
	return current.NewStream(ctx, stream, method, options...)
}

// Await returns the current channel once there is one.
func (c *Connection) Await(ctx context.Context) (*Channel, error) {
	for {
		state, changed := c.Observe()
		if current := c.current.Load(); current != nil {
			return current, nil
		}
		if state.Err == failure.ErrClosed {
			return nil, status.Error(codes.Canceled, failure.ErrClosed.Error())
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// Yield delays a stream that is not urgent, until the others have had time to resume. All clients of a member reconnect
// together, and their locks and routing tables should come first. It does not delay a stream that would fail.
func (c *Connection) Yield(ctx context.Context) {
	for ctx.Err() == nil {
		current, err := c.Await(ctx)
		if err != nil {
			return
		}
		current.Connect()
		current.WaitForStateChange(ctx, connectivity.Idle)
		current.WaitForStateChange(ctx, connectivity.Connecting)
		if current.GetState() == connectivity.Ready {
			async.Sleep(ctx, ResponseDelayMax+rand.N(ResponseDelayMax))
		}
		// A channel that was replaced before it connected has resumed nothing.
		if current.GetState() != connectivity.Shutdown {
			return
		}
	}
}

// Observe returns the state, and a channel that is closed when the state changes.
func (c *Connection) Observe() (State, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state, c.changed.Next()
}

// install replaces the channel. Calls also use one that has failed, so that they get its error.
func (c *Connection) install(next *Channel, err error) {
	c.mu.Lock()
	old := c.current.Swap(next)
	c.state = State{Err: err}
	if err == nil {
		c.state = State{Connected: true, Endpoint: next.endpoint}
	}
	c.changed.Notify()
	c.mu.Unlock()
	if old != nil {
		old.Close()
	}
}

// ReserveLongCall takes one of the streams for following services, until the result is called.
func (c *Connection) ReserveLongCall() (release func(), err error) {
	release = func() { c.longCalls.Add(-1) }
	if c.longCalls.Add(1) > longCallsMax {
		release()
		const format = "a client can have %d streams that follow services"
		return nil, failure.New(pb.ErrorKind_ERROR_KIND_QUOTA_EXCEEDED, fmt.Sprintf(format, longCallsMax))
	}
	return release, nil
}

// Current returns the channel that a call would use now, or nil.
func (c *Connection) Current() *Channel { return c.current.Load() }

// NoteResponse records that the member has responded to a request.
func (c *Connection) NoteResponse() { c.respondedAt.Store(new(time.Now())) }

// NoteDelay starts a health check, because a response is late.
func (c *Connection) NoteDelay() { c.suspicion.Notify() }

// NoteFailure starts a health check if another member might not have failed the call.
func (c *Connection) NoteFailure(used *Channel, err *failure.Error) {
	if err.Is(failure.ErrAuthFailed) && used != nil {
		used.isRejected.Store(true)
	}
	if err.Is(failure.ErrAuthFailed) || err.Is(failure.ErrUnavailable) {
		c.suspicion.Notify()
	}
}

// monitor replaces failed channels until ctx ends, and then closes the last one.
func (c *Connection) monitor(ctx context.Context) {
	defer c.install(nil, failure.ErrClosed)
	for c.dialer.search(ctx, c.install) {
		current := c.current.Load()
		err := c.awaitFailure(ctx, current)
		if ctx.Err() != nil {
			return
		}
		c.install(nil, current.describe(err))
		c.faults.Report("replacing the connection to "+current.endpoint, err)
	}
}

func (c *Connection) awaitFailure(ctx context.Context, current *Channel) error {
	for async.Sleep(ctx, checkIntervalMin) {
		select {
		case <-c.suspicion:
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
func (c *Connection) checkUnlessBusy(ctx context.Context, current *Channel) (err error) {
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

func (c *Channel) check(ctx context.Context, timeout time.Duration) error {
	if c.isRejected.Load() {
		return failure.ErrAuthFailed
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	// Unlike the member as a whole, this service stays healthy while the disks are full.
	response, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{Service: "sessions"})
	if status.Code(err) == codes.NotFound {
		return failure.ErrOldMember
	}
	if err == nil && response.Status != health.HealthCheckResponse_SERVING {
		return failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member has no quorum, or is starting or stopping")
	}
	return err
}

// describe adds the endpoint to the error of a check.
func (c *Channel) describe(err error) error {
	described := *failure.From(err)
	described.Message = c.endpoint + ": " + described.Message
	return &described
}
