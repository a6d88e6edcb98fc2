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
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// ResponseDelayMax is how late a response may be before the client probes its member.
	ResponseDelayMax = 400 * time.Millisecond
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

// Connection keeps one channel to a member that works for the client, by the rule in session-protocol.md. The monitor
// checks that bytes arrive on the channel, and the session calls [Connection.Seek] when its renewals stop.
//
// A channel is replaced even if there is only one endpoint, because gRPC would keep a connection to a frozen member or
// a dead host. Closing the old channel fails its calls and streams, which then retry on the new one.
type Connection struct {
	config Options
	dialer *memberDialer
	login  *login
	faults *failure.Log
	stop   context.CancelFunc
	tasks  sync.WaitGroup

	// current is nil while no member has responded or failed since the last channel was closed.
	current    atomic.Pointer[Channel]
	needsProbe async.Wakeup
	longCalls  atomic.Int32
	// uploadBytes is the size of the session's requests that have no reply yet.
	uploadBytes atomic.Int64

	mu    sync.Mutex
	state State
	// rejection is set from a member's rejection of the credential until any member accepts it.
	rejection error
	changed   async.Broadcast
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
	c := &Connection{config: config, dialer: dialer, login: login, faults: faults, stop: stop, needsProbe: async.NewWakeup()}
	unreached := "no connection to " + strings.Join(config.Addresses, " or ") + " is established yet"
	c.state.Err = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, unreached)
	dialer.names.start(ctx, config.Addresses, &c.tasks)
	c.tasks.Go(func() { (&monitor{Connection: c}).run(ctx) })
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
	// A long poll is not late while the member may still hold it.
	if waiting, ok := request.(interface{ GetWaitMs() uint32 }); ok {
		delay += time.Duration(waiting.GetWaitMs()) * time.Millisecond
	}
	// A confirmation takes as long as the member delays the report.
	if method != pb.Registry_ConfirmReport_FullMethodName {
		defer time.AfterFunc(delay, c.needsProbe.Notify).Stop()
	}
	err = current.Invoke(ctx, method, request, reply, options...)
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		c.needsProbe.Notify()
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
	// A health check needs no credential, so a member that passes it may still be of no use.
	if c.state.Connected && c.rejection != nil {
		return State{Err: c.rejection}, c.changed.Next()
	}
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

// ReserveLongCall reserves one of the streams for subscriptions to services, until release is called.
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

// NoteUpload records the size of the session's requests that have no reply yet.
func (c *Connection) NoteUpload(bytes int) { c.uploadBytes.Store(int64(bytes)) }

// UploadTime returns how long the slowest supported link needs for those requests.
func (c *Connection) UploadTime() time.Duration {
	return time.Duration(c.uploadBytes.Load()) * time.Second / uploadBytesPerSecondMin
}

// NoteDelay starts a probe, because a response is late.
func (c *Connection) NoteDelay() { c.needsProbe.Notify() }

// NoteFailure starts a probe if another member might not have failed the call.
func (c *Connection) NoteFailure(used *Channel, err *failure.Error) {
	if err.Is(failure.ErrAuthFailed) && used != nil {
		c.setRejection(used, used.describe(err))
	}
	if err.Is(failure.ErrAuthFailed) || err.Is(failure.ErrUnavailable) {
		c.needsProbe.Notify()
	}
}

// NoteAccepted records that a member has accepted the credential.
func (c *Connection) NoteAccepted(used *Channel) { c.setRejection(used, nil) }

// IsRejected reports whether a member has rejected the credential, and none has accepted it since.
func (c *Connection) IsRejected() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.rejection != nil
}

func (c *Connection) setRejection(used *Channel, rejection error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// A late result from an earlier member says nothing about the current one.
	if used == c.current.Load() {
		used.isRejected.Store(rejection != nil)
		c.rejection = rejection
		c.changed.Notify()
	}
}

// Seek opens further connections beside current, until one passes verify. That one replaces current, unless isBusy then
// returns true. Seek returns false if ctx ends first, or current is replaced for another reason.
func (c *Connection) Seek(ctx context.Context, current *Channel, verify Verifier, isBusy func() bool) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(current.inUse, cancel)()
	leaving := departure{endpoint: current.endpoint, isStuck: true}
	found := c.dialer.search(ctx, leaving, verify, func(failed *Channel, _ error) { failed.Close() })
	if found == nil {
		return false
	}
	if !isBusy() {
		select {
		case current.successors <- found:
			return true
		case <-ctx.Done():
		}
	}
	found.Close()
	return true
}
