package quorate

import (
	"cmp"
	"context"
	"log/slog"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"

	pb "quorate.invalid/quorate/quoratepb"
)

// Client is a connection to a cluster. One is enough for a process.
type Client struct {
	config Config
	root   chroot
	conn   *connection
	faults *faultLog
	clock  atomic.Pointer[clockReading]

	session     *sessionKeeper
	lastWatchID atomic.Uint64
	knownLocks  knownLocks
	// subscribing and bypasses are semaphores.
	subscribing, bypasses chan struct{}
	// leases has each current *lease as a key.
	leases sync.Map

	// open ends when Close begins. The connection lasts longer, so that the tasks can release their leases.
	open       context.Context
	stop       context.CancelCauseFunc
	disconnect func()
	tasks      sync.WaitGroup

	// mu keeps tasks from starting once Close waits for them.
	mu sync.Mutex

	services serviceCopies
}

// New connects to a cluster, and waits until a member responds or ctx ends. A wrong credential fails at once with
// [ErrAuthFailed]. Afterwards the client treats a rejected credential as an outage, and recovers when it is renewed.
func New(ctx context.Context, config Config) (*Client, error) {
	config.Namespace = cmp.Or(config.Namespace, "default")
	config.TTL = cmp.Or(config.TTL, 10*time.Second)
	config.HealthTimeout = cmp.Or(config.HealthTimeout, 2*time.Second)
	if min(config.TTL, config.HealthTimeout) < time.Millisecond {
		return nil, badArguments("TTL and HealthTimeout must be at least 1 ms")
	}
	endpoints, err := parseEndpoints(config)
	if err != nil {
		return nil, err
	}
	login, err := newLogin(config)
	if err != nil {
		return nil, err
	}
	faults := &faultLog{logger: cmp.Or(config.Logger, slog.Default())}
	dialer, err := newMemberDialer(config, endpoints, login, faults)
	if err != nil {
		return nil, err
	}
	conn := &connection{
		config: config, dialer: dialer, login: login, faults: faults, suspicion: newWakeup(), renewals: newWakeup(),
	}
	unreached := "no connection to " + strings.Join(endpoints.addresses, " or ") + " is established yet"
	conn.state.Err = kindError(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, unreached)

	c := &Client{config: config, root: endpoints.root, conn: conn, faults: faults}
	c.open, c.stop = context.WithCancelCause(context.Background())
	c.subscribing = make(chan struct{}, subscribingMax)
	c.bypasses = make(chan struct{}, bypassesMax)
	c.disconnect = conn.start()
	if _, err := c.clusterTime(ctx, connecting); err != nil {
		c.disconnect()
		return nil, err
	}
	c.session = newSessionKeeper(c)
	c.session.start()
	// The first call should not have to wait for the session. A cluster that cannot open one is just an outage.
	select {
	case <-c.session.tried:
	case <-time.After(config.HealthTimeout):
	case <-ctx.Done():
	}
	return c, nil
}

// Close ends all calls and handles with [ErrClosed], and waits until their leases are released. During an outage it
// gives up after about one TTL, and the leases expire. To hand shards over in order, close their [Registration] first.
func (c *Client) Close() {
	c.mu.Lock()
	c.stop(ErrClosed)
	c.mu.Unlock()
	// The contexts of all handles have ended, so their locks may pass on.
	c.session.stop()
	<-c.session.done
	c.tasks.Wait()
	c.disconnect()
}

// Conn returns a connection for the stubs in package quoratepb. It has the client's credentials and leads to the
// current member. It does not retry, and applies neither the chroot nor the namespace.
func (c *Client) Conn() grpc.ClientConnInterface { return c.conn }

// spawn starts a task for which Close waits.
func (c *Client) spawn(task func()) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.open.Err() != nil {
		return ErrClosed
	}
	c.tasks.Go(task)
	return nil
}

// whileOpen returns a context that also ends when the client is closed.
func (c *Client) whileOpen(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	// AfterFunc is asynchronous, and would let a request slip out.
	if c.open.Err() != nil {
		cancel(ErrClosed)
	}
	stop := context.AfterFunc(c.open, func() { cancel(ErrClosed) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

type serviceName struct{ namespace, service string }

func (c *Client) serviceName(name string) serviceName {
	if namespace, service, ok := strings.Cut(name, "/"); ok {
		return serviceName{namespace, service}
	}
	return serviceName{c.config.Namespace, name}
}

func toMillis(duration time.Duration) uint32 {
	return uint32(min(duration.Milliseconds(), math.MaxUint32))
}

func fromMillis(millis uint32) time.Duration { return time.Duration(millis) * time.Millisecond }
