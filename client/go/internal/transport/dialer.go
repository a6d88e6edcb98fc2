package transport

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/async"
	"quorate.invalid/quorate/internal/failure"
)

const (
	// MessageBytesMax is the largest request that any member accepts.
	MessageBytesMax = 64 << 20
	// The HTTP/2 windows are static, because gRPC tunes dynamic ones with a PING after each lone message. This one
	// allows 40 MiB a second at a round trip of 200 ms.
	streamWindowBytes = 8 << 20
	// memberConnectTimeout covers a name lookup, the handshakes and the first health check.
	memberConnectTimeout = time.Minute
	// quickAttempts start without a long wait, to get past a stuck member behind a proxy before the session lapses.
	quickAttempts = 6
	// quickAttemptsPerTimeout is how many of them start within one HealthTimeout.
	quickAttemptsPerTimeout = 4
	// An attempt beside many older ones lasts this many times HealthTimeout.
	shortAttemptTimeouts = 2
	// A host name can have one address for each member, so a new channel must not always start with the same one.
	shuffleAddresses = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// Verifier sends a request that must succeed on a new channel, after its health check.
type Verifier func(context.Context, *Channel) error

// memberDialer connects to the endpoints. It is safe for concurrent use.
type memberDialer struct {
	config Options
	login  *login
	faults *failure.Log
	names  *cachingResolver

	mu sync.Mutex
	// transport has the latest TLS settings that could be loaded.
	transport credentials.TransportCredentials
	// lastTried is the endpoint of the latest attempt. A search that was interrupted was still waiting for it.
	lastTried string
}

func newMemberDialer(config Options, login *login, faults *failure.Log) (*memberDialer, error) {
	d := &memberDialer{config: config, login: login, faults: faults, names: &cachingResolver{Builder: resolver.Get("dns")}}
	// This checks the files and options. A channel connects only when it is used.
	trial, err := d.dial(config.Addresses[0])
	if err != nil {
		return nil, err
	}
	return d, trial.Close()
}

// departure describes the member that a client leaves. It is zero before the first connection.
type departure struct {
	endpoint string
	// isStuck is set if the member keeps its connections open without serving them, as a frozen one does.
	isStuck bool
}

// search returns the first new channel that is healthy and passes verify, which may be nil. It returns nil if ctx ends
// first. Each channel that fails goes to onFailure, which must see that it is closed.
//
// A slow attempt continues beside the next, because all may be slow, as with a slow name server. A single endpoint is
// dialled repeatedly, because it may be a proxy that leads to any member.
func (d *memberDialer) search(
	ctx context.Context, leaving departure, verify Verifier, onFailure func(*Channel, error),
) *Channel {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan attempt)
	order := d.shuffledEndpoints(leaving.endpoint)
	pending := 0
	var delays async.Backoff
	due := time.After(0)
	for started := 0; ; {
		select {
		case <-ctx.Done():
			return nil
		case <-due:
			if ctx.Err() != nil {
				return nil
			}
			due = time.After(d.delayAfter(started, leaving))
			if pending > 0 {
				d.faults.Report("trying another connection", order[(started-1)%len(order)]+" has not responded")
			}
			endpoint := order[started%len(order)]
			d.mu.Lock()
			d.lastTried = endpoint
			d.mu.Unlock()
			next, err := d.dial(endpoint)
			started++
			if err != nil {
				d.faults.Report("skipping an endpoint", err)
				continue
			}
			// The oldest attempts are the closest to success. The others end early, which limits their number.
			timeout := shortAttemptTimeouts * d.config.HealthTimeout
			if pending <= len(order) {
				timeout = max(timeout, memberConnectTimeout)
			}
			pending++
			go attempt{Channel: next}.run(ctx, timeout, verify, results)
		case result := <-results:
			pending--
			if ctx.Err() != nil {
				result.Close()
				return nil
			}
			if result.err == nil {
				return result.Channel
			}
			onFailure(result.Channel, result.err)
			// After a timeout, later attempts are already in flight.
			if status.Code(result.err) != codes.DeadlineExceeded {
				due = time.After(delays.Next())
			}
		}
	}
}

// shuffledEndpoints spreads a member's clients over the others. The endpoint that the client is leaving comes last,
// after the one that was tried last: a short TTL leaves no time to wait twice for an endpoint that does not respond.
func (d *memberDialer) shuffledEndpoints(leaving string) []string {
	order := slices.Clone(d.config.Addresses)
	rand.Shuffle(len(order), func(a, b int) { order[a], order[b] = order[b], order[a] })
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, endpoint := range []string{d.lastTried, leaving} {
		if index := slices.Index(order, endpoint); index >= 0 {
			order = append(slices.Delete(order, index, index+1), endpoint)
		}
	}
	return order
}

// delayAfter returns how long an attempt runs before the next starts beside it.
//
// Only a single endpoint leads back to the member that the client is leaving. Any other slow attempt is more likely due
// to an overload, as when all clients of a dead member arrive together, and quick attempts would make that last.
func (d *memberDialer) delayAfter(earlierAttempts int, leaving departure) time.Duration {
	if leaving.isStuck && len(d.config.Addresses) == 1 && earlierAttempts < quickAttempts {
		return d.config.HealthTimeout / quickAttemptsPerTimeout
	}
	return d.config.HealthTimeout
}

// attempt is a new channel, and the result of its first requests.
type attempt struct {
	*Channel
	err error
}

func (a attempt) run(search context.Context, timeout time.Duration, verify Verifier, results chan<- attempt) {
	ctx, cancel := context.WithTimeout(search, timeout)
	defer cancel()
	a.err = a.check(ctx)
	if a.err == nil && verify != nil {
		a.err = verify(ctx, a.Channel)
	}
	select {
	case results <- a:
	case <-search.Done():
		a.Close()
	}
}

func (d *memberDialer) dial(address string) (*Channel, error) {
	d.mu.Lock()
	defer d.mu.Unlock()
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
	channel := &Channel{endpoint: address}
	options := []grpc.DialOption{
		grpc.WithTransportCredentials(countingCredentials{d.transport, &channel.received}),
		grpc.WithPerRPCCredentials(d.login),
		grpc.WithResolvers(d.names),
		grpc.WithDisableServiceConfig(), // avoids a TXT lookup, which some DNS servers let time out
		grpc.WithDefaultServiceConfig(shuffleAddresses),
		grpc.WithStaticStreamWindowSize(streamWindowBytes),
		grpc.WithStaticConnWindowSize(2 * streamWindowBytes),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(MessageBytesMax)),
	}
	channel.ClientConn, err = grpc.NewClient("dns:///"+address, append(options, d.config.DialOptions...)...)
	if err != nil {
		return nil, failure.BadArguments("endpoint %q: %v", address, err)
	}
	return channel, nil
}
