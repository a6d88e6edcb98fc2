package main

import (
	"context"
	"net"
	"sync"
)

// link is a follower's network, which can fail. It starts out down.
type link struct {
	mu sync.Mutex
	// up is closed while the link works.
	up    chan struct{}
	conns []net.Conn
}

func newLink() *link { return &link{up: make(chan struct{})} }

// dial connects once the link is up.
func (l *link) dial(ctx context.Context, network, address string) (net.Conn, error) {
	l.mu.Lock()
	up := l.up
	l.mu.Unlock()
	if err := await(ctx, up); err != nil {
		return nil, err
	}
	conn, err := new(net.Dialer).DialContext(ctx, network, address)
	if err == nil {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.conns = append(l.conns, conn)
	}
	return conn, err
}

// keepUp brings the link up until ctx ends, and then closes its connections.
func (l *link) keepUp(ctx context.Context) {
	close(l.up)
	<-ctx.Done()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.up = make(chan struct{})
	for _, conn := range l.conns {
		conn.Close()
	}
	l.conns = nil
}
