package main

import (
	"context"
	"net"
	"sync/atomic"
)

// readBufferSize lets a follower read a large response with few system calls.
const readBufferSize = 64 << 10

// protocols has a function for each API, which follows the service on one connection until that fails or ctx ends.
var protocols = map[string]func(context.Context, *follower) error{
	"library":   followLibrary,
	"routing":   followRouting,
	"watch":     followWatch,
	"ring":      followRing,
	"xds":       followXDS,
	"consul":    followConsul,
	"zookeeper": followZooKeeper,
	"etcd":      followEtcd,
}

// follower follows a service through one member. Followers share the machine with the members, so only a few sampled
// ones inspect their updates. The others read only what they need to continue.
type follower struct {
	dialer
	id         int
	member     member
	protocol   string
	service    string
	consulMode string
	isSampled  bool
	// record is called for each update. Only a sampled follower needs to pass the content.
	record func(update []byte)

	// A reconnection resumes from these. The version is also Consul's index and etcd's revision.
	version    uint64
	digest     uint64
	xdsVersion string
	session    zookeeperSession
}

func (f *follower) follow(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return protocols[f.protocol](ctx, f)
}

// dialer opens connections that count the bytes they receive.
type dialer struct {
	received *atomic.Int64
	// link is nil if the network never fails.
	link *link
}

func (d dialer) dial(ctx context.Context, address string) (net.Conn, error) {
	open := new(net.Dialer).DialContext
	if d.link != nil {
		open = d.link.dial
	}
	conn, err := open(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return countingConn{conn, d.received}, nil
}

type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Read(buffer []byte) (int, error) {
	count, err := c.Conn.Read(buffer)
	c.received.Add(int64(count))
	return count, err
}
