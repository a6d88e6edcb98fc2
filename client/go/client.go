package quorate

import (
	"cmp"
	"context"
	"log/slog"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/routing"
	"quorate.invalid/quorate/internal/session"
	"quorate.invalid/quorate/internal/testhook"
	"quorate.invalid/quorate/internal/transport"
)

// Client is a connection to a cluster. One is enough for a process.
type Client struct {
	config  Config
	root    chroot
	conn    *transport.Connection
	session *session.Driver
	faults  *failure.Log
	// subscribing is a semaphore for the watches that are being added.
	subscribing chan struct{}
	services    serviceCopies

	// open ends when Close begins. The session lasts until the tasks have stopped.
	open    context.Context
	stop    context.CancelCauseFunc
	closing sync.Once
	// mu keeps tasks from starting once Close waits for them.
	mu    sync.Mutex
	tasks sync.WaitGroup
}

// New connects to a cluster, and waits until a member responds or ctx ends. A wrong credential fails at once with
// [ErrAuthFailed]. Afterwards the client treats a rejected credential as an outage, and recovers when it is renewed.
//
// The cluster must have version 8 or later. Otherwise New fails with an error that names the remedy.
func New(ctx context.Context, config Config) (*Client, error) {
	config.Namespace = cmp.Or(config.Namespace, "default")
	config.TTL = cmp.Or(config.TTL, 10*time.Second)
	config.HealthTimeout = cmp.Or(config.HealthTimeout, 2*time.Second)
	if min(config.TTL, config.HealthTimeout) < time.Millisecond {
		return nil, failure.BadArguments("TTL and HealthTimeout must be at least 1 ms")
	}
	endpoints, err := parseEndpoints(config)
	if err != nil {
		return nil, err
	}
	label, err := config.label()
	if err != nil {
		return nil, err
	}
	faults := &failure.Log{Logger: cmp.Or(config.Logger, slog.Default())}
	conn, err := transport.Connect(transport.Options{
		Addresses: endpoints.addresses, UsesTLS: endpoints.usesTLS, TLS: config.TLS,
		CAFile: config.CAFile, CertFile: config.CertFile, KeyFile: config.KeyFile,
		Token: config.Token, TokenFile: config.TokenFile,
		DialOptions: config.DialOptions,
	}, faults)
	if err != nil {
		return nil, err
	}
	c := &Client{config: config, root: endpoints.root, conn: conn, faults: faults}
	c.subscribing = make(chan struct{}, subscribingMax)
	c.open, c.stop = context.WithCancelCause(context.Background())
	c.session = session.Start(c.open, conn, label, config.TTL, config.HealthTimeout, faults)
	if err := c.session.AwaitResponse(ctx); err != nil {
		c.Close()
		return nil, err
	}
	return c, nil
}

// Close ends all calls and handles with [ErrClosed], and waits until the session has ended. During an outage it gives
// up after about one TTL, and the session expires. To hand shards over in order, close their [Registration] first.
func (c *Client) Close() {
	c.closing.Do(func() {
		c.mu.Lock()
		c.stop(ErrClosed)
		c.mu.Unlock()
		c.tasks.Wait()
		// The contexts of all handles have ended, and the shards have stopped, so they may pass on.
		c.session.Close()
		c.conn.Close()
		c.faults.Flush()
	})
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

func init() {
	testhook.Expire = func(ctx context.Context, client any) error { return client.(*Client).session.Expire(ctx) }
	testhook.FollowTables = func(ctx context.Context, client any, service string, report func(uint64)) {
		c := client.(*Client)
		update := func(table *routing.Table) { report(table.Version) }
		c.followTables(ctx, routesKey{name: c.serviceName(service)}, update, func(error) {})
	}
}
