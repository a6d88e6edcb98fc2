// Package transport keeps the gRPC connections to the members, with the client's credentials.
package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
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
	// yieldTimeMax is the longest that a stream lets others go first.
	yieldTimeMax = 800 * time.Millisecond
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
	DialOptions               []grpc.DialOption
}

// State has the fields of quorate.ConnectionState.
type State struct {
	Connected bool
	Endpoint  string
	Err       error
}

// Connection has at most one channel to each member. Calls use that of the member which the session has chosen. A move
// fails the calls and streams, which then retry on the next channel.
type Connection struct {
	dialer *memberDialer
	login  *login
	// addresses is in a random order, which spreads a member's clients over the others.
	addresses []string
	stop      context.CancelFunc
	tasks     sync.WaitGroup
	// onDelay is called when a call has taken delayMax, or has failed.
	onDelay  func()
	delayMax time.Duration

	// current is nil from the failure of a channel until the session has chosen the next.
	current   atomic.Pointer[Channel]
	longCalls atomic.Int32
	// isConnected mirrors the state, for lookups that take no lock.
	isConnected atomic.Bool

	mu       sync.Mutex
	channels map[int]*Channel
	// endCalls ends the calls on the latest current channel.
	endCalls context.CancelFunc
	state    State
	// failures counts the calls of NoteFailure.
	failures int
	changed  async.Broadcast
}

// Connect checks the options. It dials no member yet.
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
	c := &Connection{
		dialer: dialer, login: login, addresses: slices.Clone(config.Addresses), stop: stop, channels: map[int]*Channel{},
	}
	rand.Shuffle(len(c.addresses), func(a, b int) { c.addresses[a], c.addresses[b] = c.addresses[b], c.addresses[a] })
	unreached := "no connection to " + strings.Join(config.Addresses, " or ") + " is established yet"
	c.state.Err = failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, unreached)
	dialer.names.start(ctx, config.Addresses, &c.tasks)
	return c, nil
}

// OnDelay sets the function that reports a late or failed call. It must be set before the first call.
func (c *Connection) OnDelay(delayMax time.Duration, report func()) {
	c.delayMax, c.onDelay = delayMax, report
}

// Close fails all calls, and waits for the connection's goroutines.
func (c *Connection) Close() {
	c.mu.Lock()
	c.current.Store(nil)
	c.publish(State{Err: failure.ErrClosed})
	c.mu.Unlock()
	c.CloseSpares()
	c.stop()
	c.tasks.Wait()
}

func (c *Connection) Invoke(ctx context.Context, method string, request, reply any, options ...grpc.CallOption) error {
	current, err := c.await(ctx)
	if err != nil {
		return err
	}
	ctx, end := current.bind(ctx)
	defer end(nil)
	delay := c.delayMax
	// A long poll is not late while the member may still hold it.
	if waiting, ok := request.(interface{ GetWaitMs() uint32 }); ok {
		delay += time.Duration(waiting.GetWaitMs()) * time.Millisecond
	}
	// A confirmation takes as long as the member delays the report.
	if method != pb.Registry_ConfirmReport_FullMethodName {
		defer time.AfterFunc(delay, c.onDelay).Stop()
	}
	err = current.Invoke(ctx, method, request, reply, options...)
	if code := status.Code(err); code == codes.Unavailable || code == codes.DeadlineExceeded {
		c.onDelay()
	}
	return err
}

func (c *Connection) NewStream(
	ctx context.Context, stream *grpc.StreamDesc, method string, options ...grpc.CallOption,
) (grpc.ClientStream, error) {
	current, err := c.await(ctx)
	if err != nil {
		return nil, err
	}
	ctx, end := current.bind(ctx)
	opened, err := current.NewStream(ctx, stream, method, append([]grpc.CallOption{grpc.OnFinish(end)}, options...)...)
	if err != nil {
		end(err)
	}
	return opened, err
}

// await returns the current channel. Without one, it waits for the outcome of the next attempt to find a member.
func (c *Connection) await(ctx context.Context) (*Channel, error) {
	for awaited := -1; ; {
		if current := c.current.Load(); current != nil {
			return current, nil
		}
		c.mu.Lock()
		state, failures, changed := c.state, c.failures, c.changed.Next()
		isFound := c.current.Load() != nil
		c.mu.Unlock()
		switch {
		case isFound:
			continue
		case state.Err == failure.ErrClosed:
			return nil, status.Error(codes.Canceled, failure.ErrClosed.Error())
		case awaited >= 0 && failures > awaited && state.Err != nil:
			return nil, status.Error(codes.Unavailable, state.Err.Error())
		}
		awaited = failures
		select {
		case <-changed:
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		}
	}
}

// AwaitMember waits until a member works for the client, or ctx ends. Retries wait here, so that an outage costs the
// members only the session's probes.
func (c *Connection) AwaitMember(ctx context.Context) {
	for ctx.Err() == nil {
		state, changed := c.Observe()
		if state.Connected || state.Err == failure.ErrClosed {
			return
		}
		select {
		case <-changed:
		case <-ctx.Done():
		}
	}
}

// Yield delays a stream that is not urgent, until the others have had time to resume. All clients of a member reconnect
// together, and their locks and routing tables should come first.
func (c *Connection) Yield(ctx context.Context) {
	c.AwaitMember(ctx)
	async.Sleep(ctx, async.Jitter(yieldTimeMax))
}

// Observe returns the state, and a channel that is closed when the state changes.
func (c *Connection) Observe() (State, <-chan struct{}) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.state, c.changed.Next()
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

// Addresses returns the number of endpoints.
func (c *Connection) Addresses() int { return len(c.addresses) }

// Open returns the channel to a member, which connects when it is used. Members beyond the addresses repeat them.
func (c *Connection) Open(member int) *Channel {
	c.mu.Lock()
	defer c.mu.Unlock()
	// gRPC would wait for its own backoff, and connect with outdated TLS files.
	if old := c.channels[member]; old != nil && old.GetState() == connectivity.TransientFailure {
		c.discard(old)
	}
	if c.channels[member] == nil {
		c.channels[member], _ = c.dialer.dial(c.addresses[member%len(c.addresses)]) // the dialer has tried each address
	}
	return c.channels[member]
}

// Use makes a channel the one for all calls. Its predecessor becomes a spare, so that moving back costs no handshake.
func (c *Connection) Use(next *Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.current.Load() == next {
		return
	}
	if c.endCalls != nil {
		c.endCalls()
	}
	var inUse context.Context
	inUse, c.endCalls = context.WithCancel(context.Background())
	next.inUse.Store(&inUse)
	c.current.Store(next)
	c.changed.Notify()
}

// Discard closes a channel.
func (c *Connection) Discard(channel *Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.discard(channel)
}

// CloseSpares closes all channels but the current one.
func (c *Connection) CloseSpares() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, channel := range c.channels {
		if channel != c.current.Load() {
			c.discard(channel)
		}
	}
}

func (c *Connection) discard(channel *Channel) {
	c.current.CompareAndSwap(channel, nil)
	maps.DeleteFunc(c.channels, func(_ int, other *Channel) bool { return other == channel })
	// Closing waits for the transport, which can take seconds on a stalled link.
	c.tasks.Go(func() { channel.Close() })
}

// NoteWorking records that the current member works for the client.
func (c *Connection) NoteWorking(current *Channel) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.publish(State{Connected: true, Endpoint: current.Endpoint})
}

// NoteFailure records why no member works for the client.
func (c *Connection) NoteFailure(failed *Channel, err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.failures++
	// A rejected credential explains more than another member that is down.
	if errors.Is(c.state.Err, failure.ErrAuthFailed) && !errors.Is(err, failure.ErrAuthFailed) {
		c.publish(c.state)
		return
	}
	c.publish(State{Err: failed.describe(err)})
}

// IsConnected reports whether a member works for the client.
func (c *Connection) IsConnected() bool { return c.isConnected.Load() }

func (c *Connection) publish(state State) {
	c.state = state
	c.isConnected.Store(state.Connected)
	c.changed.Notify()
}
