package quorate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/routing"
)

const (
	keyHeader = "quorate-key"
	// resendTimeout limits how long a call is sent again while instances reject its shard.
	resendTimeout = 5 * time.Second
	// instanceConnectTimeout limits an attempt to connect to an instance.
	instanceConnectTimeout = 5 * time.Second
	// The delays between such attempts stay short, so that an instance that returns soon gets calls.
	instanceRedialDelayMin = 100 * time.Millisecond
	instanceRedialDelayMax = time.Second
)

// CallerOption is an option of [Client.Dial] and [Client.Transport].
type CallerOption struct {
	grpc.EmptyDialOption
	configure func(*caller) error
}

// WithZone names the caller's zone, whose instances a zone-aware policy prefers.
func WithZone(zone string) CallerOption {
	return CallerOption{configure: func(c *caller) error {
		c.zone = zone
		return nil
	}}
}

// WithIdempotentCalls declares that the service's calls may run twice. Within the policy's retry budget, a unary call
// is then repeated after UNAVAILABLE, and an HTTP request after status 503 or a broken connection.
func WithIdempotentCalls() CallerOption {
	return CallerOption{configure: func(c *caller) error {
		c.isIdempotent = true
		return nil
	}}
}

type routingKey struct{}

// WithKey returns a context whose calls through [Client.Dial] or [Client.Transport] go to the key's owner. The key may
// contain any bytes, and is not sent. The outgoing header quorate-key has the same effect.
//
// While the key's shard has no holder, a call waits for one, so give it a deadline.
func WithKey(ctx context.Context, key string) context.Context {
	return context.WithValue(ctx, routingKey{}, key)
}

// caller has the settings of a channel or an HTTP transport.
type caller struct {
	client *Client
	routesKey
	isIdempotent bool
	// tls is nil without WithInstanceTLS.
	tls *instanceFiles
}

func newCaller(client *Client, service string, options []CallerOption) (*caller, error) {
	c := &caller{client: client, routesKey: routesKey{name: client.serviceName(service)}}
	for _, option := range options {
		if option.configure == nil {
			continue
		}
		if err := option.configure(c); err != nil {
			return nil, err
		}
	}
	return c, nil
}

// explain adds the service's name to the error of a pick.
func (c *caller) explain(err error) error {
	if errors.Is(err, routing.ErrLimited) {
		return fmt.Errorf("%s/%s: %w", c.name.namespace, c.name.service, err)
	}
	return fmt.Errorf("%s/%s %w", c.name.namespace, c.name.service, err)
}

func (n serviceName) host() string { return n.service + "." + n.namespace }

// policyTimeout is the cause with which the policy's timeout cancels a call.
type policyTimeout time.Duration

func (t policyTimeout) Error() string {
	return fmt.Sprintf("quorate: no response within the service policy's timeout of %v", time.Duration(t))
}

func (policyTimeout) Unwrap() error { return context.DeadlineExceeded }

func (policyTimeout) Timeout() bool { return true }

// serviceCall has the rules that gRPC calls and HTTP requests share.
type serviceCall struct {
	routing.Call
	// cancel is nil if the policy's timeout cannot apply.
	cancel  context.CancelCauseFunc
	timeout *time.Timer

	firstRejected time.Time
	delays        async.Backoff
}

func (c *serviceCall) readKey(ctx context.Context) {
	key, hasKey := ctx.Value(routingKey{}).(string)
	if !hasKey {
		values := c.Headers.Values(keyHeader)
		if len(values) == 0 {
			return
		}
		key = values[0]
	}
	c.HasKey = true
	c.Hash = xxhash.Sum64String(key)
}

// pick starts an attempt. The first pick also starts the policy's timeout, unless the caller has set a deadline. Only
// then are the policy and the deadline from a service config both known.
func (c *serviceCall) pick(ctx context.Context, balancer *routing.Balancer) (routing.Attempt, error) {
	isFirst := c.Table == nil
	picked, err := balancer.Pick(&c.Call)
	if !isFirst || c.Table == nil || c.cancel == nil {
		return picked, err
	}
	limit := c.Table.Timeout()
	if _, hasDeadline := ctx.Deadline(); limit > 0 && !hasDeadline {
		c.timeout = time.AfterFunc(limit, func() { c.cancel(policyTimeout(limit)) })
	}
	return picked, err
}

func (c *serviceCall) stopTimeout() {
	if c.timeout != nil {
		c.timeout.Stop()
	}
}

func (c *serviceCall) end() {
	c.StopWaiting()
	if c.cancel != nil {
		c.cancel(nil)
	}
}

// isAmong reports whether the call's shard is among those that an instance says it lacks. Another shard comes from a
// second key, about which the handler may have asked after a write.
func (c *serviceCall) isAmong(shards []string) bool {
	count := uint64(c.Table.ShardCount())
	if len(shards) == 0 || !c.HasKey || count == 0 {
		return len(shards) > 0
	}
	return slices.Contains(shards, strconv.FormatUint(c.Hash%count, 10))
}

// awaitResend waits before a call is repeated that has had no effect, which costs no retry budget. It returns false
// if the call must fail instead.
func (c *serviceCall) awaitResend(ctx context.Context) bool {
	if c.firstRejected.IsZero() {
		c.firstRejected = time.Now()
	}
	return time.Since(c.firstRejected) < resendTimeout && async.Sleep(ctx, c.delays.Next())
}
