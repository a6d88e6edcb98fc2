package quorate

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
)

const (
	messageBytesMax = 64 << 20
	// memberConnectTimeout covers a name lookup, the handshakes and the first health check.
	memberConnectTimeout = time.Minute
	// A host name can have one address for each member, so a new channel must not always start with the same one.
	shuffleAddresses = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// memberDialer connects to the endpoints in turn. Only the connection's monitor uses it.
type memberDialer struct {
	config    Config
	endpoints endpoints
	login     *login
	faults    *faultLog
	names     *cachingResolver
	transport credentials.TransportCredentials
	next      int
}

func newMemberDialer(config Config, endpoints endpoints, login *login, faults *faultLog) (*memberDialer, error) {
	d := &memberDialer{
		config: config, endpoints: endpoints, login: login, faults: faults,
		names: &cachingResolver{Builder: resolver.Get("dns")},
		next:  rand.N(len(endpoints.addresses)), // spreads clients over the members
	}
	// This checks the files and options. A channel connects only when it is used.
	trial, err := d.dialNext()
	if err != nil {
		return nil, err
	}
	return d, trial.Close()
}

// search passes each channel to install with the result of its first check, until one is healthy. It returns false if
// ctx ends first. A slow attempt continues beside the next, because all may be slow, as with a slow name server.
func (d *memberDialer) search(ctx context.Context, install func(*channel, error)) bool {
	type checked struct {
		*channel
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan checked)
	var pending []*channel
	defer func() {
		cancel()
		for _, loser := range pending {
			loser.Close()
		}
	}()
	var delays backoff
	due := time.After(0)
	for {
		select {
		case <-ctx.Done():
			return false
		case <-due:
			due = time.After(d.config.HealthTimeout)
			if len(pending) > 0 {
				d.faults.report("trying another connection", pending[len(pending)-1].endpoint+" has not responded")
			}
			// The oldest attempts are the closest to success.
			if last := len(pending) - 1; last > len(d.endpoints.addresses) {
				pending[last].Close()
				pending = pending[:last]
			}
			next, err := d.dialNext()
			if err != nil {
				d.faults.report("skipping an endpoint", err)
				continue
			}
			pending = append(pending, next)
			go func() {
				select {
				case results <- checked{next, next.check(ctx, max(memberConnectTimeout, d.config.HealthTimeout))}:
				case <-ctx.Done():
				}
			}()
		case result := <-results:
			index := slices.Index(pending, result.channel)
			if index < 0 || ctx.Err() != nil {
				continue
			}
			pending = slices.Delete(pending, index, index+1)
			// A team that has used up its connections may still renew and release.
			if result.err == nil || fromStatus(result.err).isOverload() {
				d.next = slices.Index(d.endpoints.addresses, result.endpoint) + 1
				install(result.channel, nil)
				return true
			}
			install(result.channel, result.describe(result.err))
			d.faults.report("cannot use "+result.endpoint, result.err)
			due = time.After(delays.next())
		}
	}
}

func (d *memberDialer) dialNext() (*channel, error) {
	transport, err := loadTransport(d.config, d.endpoints.usesTLS)
	switch {
	case err == nil:
		d.transport = transport
	case d.transport == nil:
		return nil, err
	default:
		// A certificate and its key cannot be renewed at the same moment.
		d.faults.report("keeping the previous TLS files", err)
	}
	address := d.endpoints.addresses[d.next%len(d.endpoints.addresses)]
	d.next++
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(d.transport),
		grpc.WithPerRPCCredentials(d.login),
		grpc.WithResolvers(d.names),
		grpc.WithDisableServiceConfig(), // avoids a TXT lookup, which some DNS servers let time out
		grpc.WithDefaultServiceConfig(shuffleAddresses),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(messageBytesMax)),
	}
	conn, err := grpc.NewClient("dns:///"+address, append(options, d.config.DialOptions...)...)
	if err != nil {
		return nil, badArguments("endpoint %q: %v", address, err)
	}
	return &channel{ClientConn: conn, endpoint: address}, nil
}
