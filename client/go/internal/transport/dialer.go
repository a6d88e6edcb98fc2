package transport

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// MessageBytesMax is the largest request that any member accepts.
	MessageBytesMax = 64 << 20
	// The HTTP/2 windows are static, because gRPC tunes dynamic ones with a PING after each lone message. This one
	// allows 40 MiB a second at a round trip of 200 ms.
	streamWindowBytes = 8 << 20
	// memberConnectTimeout covers a name lookup, the handshakes and the first health check.
	memberConnectTimeout = time.Minute
	// A host name can have one address for each member, so a new channel must not always start with the same one.
	shuffleAddresses = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// memberDialer connects to the endpoints in turn. Only the connection's monitor uses it.
type memberDialer struct {
	config    Options
	login     *login
	faults    *failure.Log
	names     *cachingResolver
	transport credentials.TransportCredentials
	next      int
}

func newMemberDialer(config Options, login *login, faults *failure.Log) (*memberDialer, error) {
	d := &memberDialer{
		config: config, login: login, faults: faults,
		names: &cachingResolver{Builder: resolver.Get("dns")},
		next:  rand.N(len(config.Addresses)), // spreads clients over the members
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
func (d *memberDialer) search(ctx context.Context, install func(*Channel, error)) bool {
	type checked struct {
		*Channel
		err error
	}
	ctx, cancel := context.WithCancel(ctx)
	results := make(chan checked)
	var pending []*Channel
	defer func() {
		cancel()
		for _, loser := range pending {
			loser.Close()
		}
	}()
	var delays async.Backoff
	due := time.After(0)
	for {
		select {
		case <-ctx.Done():
			return false
		case <-due:
			due = time.After(d.config.HealthTimeout)
			if len(pending) > 0 {
				d.faults.Report("trying another connection", pending[len(pending)-1].endpoint+" has not responded")
			}
			// The oldest attempts are the closest to success.
			if last := len(pending) - 1; last > len(d.config.Addresses) {
				pending[last].Close()
				pending = pending[:last]
			}
			next, err := d.dialNext()
			if err != nil {
				d.faults.Report("skipping an endpoint", err)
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
			index := slices.Index(pending, result.Channel)
			if index < 0 || ctx.Err() != nil {
				continue
			}
			pending = slices.Delete(pending, index, index+1)
			// A team that has used up its connections may still renew and release.
			if result.err == nil || failure.From(result.err).Kind == pb.ErrorKind_ERROR_KIND_OVERLOADED {
				d.next = slices.Index(d.config.Addresses, result.endpoint) + 1
				install(result.Channel, nil)
				return true
			}
			install(result.Channel, result.describe(result.err))
			d.faults.Report("cannot use "+result.endpoint, result.err)
			due = time.After(delays.Next())
		}
	}
}

func (d *memberDialer) dialNext() (*Channel, error) {
	transport, err := loadTransport(d.config)
	switch {
	case err == nil:
		d.transport = transport
	case d.transport == nil:
		return nil, err
	default:
		// A certificate and its key cannot be renewed at the same moment.
		d.faults.Report("keeping the previous TLS files", err)
	}
	address := d.config.Addresses[d.next%len(d.config.Addresses)]
	d.next++
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(d.transport),
		grpc.WithPerRPCCredentials(d.login),
		grpc.WithResolvers(d.names),
		grpc.WithDisableServiceConfig(), // avoids a TXT lookup, which some DNS servers let time out
		grpc.WithDefaultServiceConfig(shuffleAddresses),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(2 * streamWindowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MessageBytesMax)),
	}
	conn, err := grpc.NewClient("dns:///"+address, append(options, d.config.DialOptions...)...)
	if err != nil {
		return nil, failure.BadArguments("endpoint %q: %v", address, err)
	}
	return &Channel{ClientConn: conn, endpoint: address}, nil
}
