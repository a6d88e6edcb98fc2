package transport

import (
	"sync"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/resolver"

	"quorate.invalid/quorate/internal/failure"
)

const (
	// MessageBytesMax is the largest request that any member accepts.
	MessageBytesMax = 64 << 20
	// The HTTP/2 windows are static, because gRPC tunes dynamic ones with a PING after each lone message. This one
	// allows 40 MiB a second at a round trip of 200 ms.
	streamWindowBytes = 8 << 20
	// A host name can have one address for each member, so a new channel must not always start with the same one.
	shuffleAddresses = `{"loadBalancingConfig": [{"pick_first": {"shuffleAddressList": true}}]}`
)

// memberDialer connects to the endpoints. It is safe for concurrent use.
type memberDialer struct {
	config Options
	login  *login
	faults *failure.Log
	names  *cachingResolver

	mu sync.Mutex
	// transport has the latest TLS settings that could be loaded.
	transport credentials.TransportCredentials
}

func newMemberDialer(config Options, login *login, faults *failure.Log) (*memberDialer, error) {
	d := &memberDialer{config: config, login: login, faults: faults, names: &cachingResolver{Builder: resolver.Get("dns")}}
	// This checks the files and options. A channel connects only when it is used.
	for _, address := range config.Addresses {
		trial, err := d.dial(address)
		if err != nil {
			return nil, err
		}
		trial.Close()
	}
	return d, nil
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
	channel := &Channel{Endpoint: address}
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
