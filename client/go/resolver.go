package quorate

import (
	"context"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/attributes"
	grpcbackoff "google.golang.org/grpc/backoff"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/routing"
	"quorate.invalid/quorate/internal/session"
)

const scheme = "quorate"

// Dial returns a gRPC channel to "quorate:///SERVICE" or "quorate:///NAMESPACE/SERVICE", which follows the service's
// policy. A call whose context comes from [WithKey] goes to the key's owner. The channel keeps working during an
// outage of the cluster. The caller must close it.
//
// The options are those of [grpc.NewClient], and any [CallerOption]. They must include [WithInstanceTLS], or transport
// credentials, which then apply to all instances. A default service config applies except for its choice of a load
// balancer. Its timeouts and retries, and a call's deadline, replace those of the policy.
func (c *Client) Dial(target string, options ...grpc.DialOption) (*grpc.ClientConn, error) {
	service, isService := strings.CutPrefix(target, scheme+":///")
	if !isService {
		return nil, failure.BadArguments("target %q is not quorate:///SERVICE", target)
	}
	var callerOptions []CallerOption
	for _, option := range options {
		if option, ok := option.(CallerOption); ok {
			callerOptions = append(callerOptions, option)
		}
	}
	caller, err := newCaller(c, service, callerOptions)
	if err != nil {
		return nil, err
	}
	channel := &serviceChannel{caller: caller}

	reconnect := grpc.ConnectParams{Backoff: grpcbackoff.DefaultConfig, MinConnectTimeout: instanceConnectTimeout}
	reconnect.Backoff.BaseDelay = instanceRedialDelayMin
	reconnect.Backoff.MaxDelay = instanceRedialDelayMax
	defaults := []grpc.DialOption{grpc.WithResolvers(channel), grpc.WithConnectParams(reconnect)}
	if caller.tls != nil {
		// gRPC requires credentials for the channel, although each connection gets its own.
		defaults = append(defaults, grpc.WithTransportCredentials(credentials.NewTLS(nil)))
	}
	options = slices.Concat(defaults, options)
	config, err := c.serviceConfig(target, options)
	if err != nil {
		return nil, err
	}
	// These interceptors come last, so that they see the keys, headers and deadlines that the application's add.
	conn, err := grpc.NewClient(target, append(options,
		grpc.WithDefaultServiceConfig(config),
		grpc.WithChainUnaryInterceptor(channel.invoke),
		grpc.WithChainStreamInterceptor(channel.newStream))...)
	if err != nil {
		return nil, err
	}
	go channel.retainUntilClosed(conn)
	return conn, nil
}

// serviceConfig returns the default service config among the options, with this library's balancer in it.
//
// gRPC takes the balancer and the methods' settings from one config, and has no API that reads or merges a default. So
// this reads it by reflection from a channel that never connects.
func (c *Client) serviceConfig(target string, options []grpc.DialOption) (string, error) {
	probe, err := grpc.NewClient(target, options...)
	if err != nil {
		return "", err
	}
	defer probe.Close()
	field := reflect.ValueOf(probe).Elem().FieldByName("dopts")
	if field.Kind() == reflect.Struct {
		field = field.FieldByName("defaultServiceConfigRawJSON")
	}
	var given map[string]json.RawMessage
	if !field.IsValid() || field.Type() != reflect.TypeFor[*string]() {
		c.warnOnce("with gRPC " + grpc.Version + ", Dial ignores a default service config")
	} else if !field.IsNil() {
		if err := json.Unmarshal([]byte(field.Elem().String()), &given); err != nil {
			return "", failure.BadArguments("the default service config: %v", err)
		}
	}
	const balancing = "loadBalancingConfig"
	config := map[string]json.RawMessage{balancing: []byte(`[{"` + scheme + `": {}}]`)}
	// gRPC ignores the case of names.
	maps.DeleteFunc(given, func(name string, _ json.RawMessage) bool { return strings.EqualFold(name, balancing) })
	maps.Copy(config, given)
	text, err := json.Marshal(config)
	return string(text), err
}

// serviceChannel is the state of one channel from Dial. It builds a resolver each time the channel stops being idle.
type serviceChannel struct {
	*caller
	// lacksTimeout is set while the policy is known to have no timeout, which saves each call a context.
	lacksTimeout atomic.Bool
	// standby is the latest table from before the first call, or nil.
	standby atomic.Pointer[routing.Table]
}

// retainUntilClosed keeps the service's copy while the channel is idle and has no resolver, because the first or next
// call may come during an outage.
func (c *serviceChannel) retainUntilClosed(conn *grpc.ClientConn) {
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	// The first call asks for a new copy, which has all earlier registrations.
	untilFirstCall, stop := context.WithCancel(ctx)
	standbyKey := routesKey{name: c.name, zone: c.zone, isStandby: true}
	go c.client.followTables(untilFirstCall, standbyKey, c.standby.Store, func(error) {})
	conn.WaitForStateChange(ctx, connectivity.Idle)
	stop()
	if conn.GetState() != connectivity.Shutdown {
		go c.client.followTables(ctx, c.routesKey, func(*routing.Table) {}, func(error) {})
	}
	for state := conn.GetState(); state != connectivity.Shutdown; state = conn.GetState() {
		conn.WaitForStateChange(ctx, state)
	}
}

// resolution is what the resolver passes to the balancer, as the attribute resolutionKey.
type resolution struct {
	channel *serviceChannel
	table   *routing.Table
}

type resolutionKey struct{}

func (*serviceChannel) Scheme() string { return scheme }

func (c *serviceChannel) OverrideAuthority(resolver.Target) string { return c.name.host() }

func (c *serviceChannel) Build(
	_ resolver.Target, conn resolver.ClientConn, _ resolver.BuildOptions,
) (resolver.Resolver, error) {
	// mu keeps the standby table from replacing a newer one.
	var mu sync.Mutex
	hasTable := false
	update := func(table *routing.Table, isStandby bool) {
		mu.Lock()
		defer mu.Unlock()
		if isStandby && hasTable {
			return
		}
		hasTable = true
		// An error only asks for another resolution, which the next update brings.
		_ = conn.UpdateState(resolver.State{Attributes: attributes.New(resolutionKey{}, &resolution{c, table})})
	}
	onTable := func(table *routing.Table) {
		c.standby.Store(nil)
		update(table, false)
	}
	onRefusal := func(err error) {
		// A channel that has a table keeps using it, and a standby table counts too.
		if standby := c.standby.Load(); standby != nil && !standby.IsEmpty() {
			update(standby, true)
		} else {
			conn.ReportError(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	go c.client.followTables(ctx, c.routesKey, onTable, onRefusal)
	if standby := c.standby.Load(); standby != nil {
		go func() {
			// A late member may be frozen. The call does not wait until that is certain, unless it would only fail.
			timeout := session.ResponseDelayMax
			if standby.IsEmpty() {
				timeout = c.client.config.HealthTimeout
			}
			if !c.client.State().Connected || async.Sleep(ctx, timeout) {
				update(standby, true)
			}
		}()
	}
	return serviceResolver{cancel}, nil
}

type serviceResolver struct{ stop context.CancelFunc }

func (serviceResolver) ResolveNow(resolver.ResolveNowOptions) {}

func (r serviceResolver) Close() { r.stop() }
