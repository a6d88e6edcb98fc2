package transport

import (
	"context"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"quorate.invalid/quorate/internal/failure"
)

// Channel is a connection to one endpoint.
type Channel struct {
	*grpc.ClientConn
	Endpoint string
	// received counts the bytes that have arrived on the socket.
	received atomic.Int64
	// inUse ends when the client moves away from this channel. It is nil until the first move here.
	inUse atomic.Pointer[context.Context]
}

// Received returns the number of bytes that have arrived, including those of incomplete messages.
func (c *Channel) Received() int64 { return c.received.Load() }

// NoteMessage records a sign of life. It is the only one if the application's dial options have replaced the transport
// credentials, which count the bytes.
func (c *Channel) NoteMessage() { c.received.Add(1) }

// bind returns the context for a call that ends with a move, and the function to call when it is over.
func (c *Channel) bind(ctx context.Context) (context.Context, func(error)) {
	ctx, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(*c.inUse.Load(), cancel)
	return ctx, func(error) {
		stop()
		cancel()
	}
}

// describe adds the endpoint to an error.
func (c *Channel) describe(err error) error {
	described := *failure.From(err)
	described.Message = c.Endpoint + ": " + described.Message
	return &described
}

// countingCredentials counts the bytes that a channel reads. Unlike a dialer, it also works with the application's own
// dialer and with an HTTP proxy.
type countingCredentials struct {
	credentials.TransportCredentials
	received *atomic.Int64
}

func (c countingCredentials) ClientHandshake(
	ctx context.Context, authority string, socket net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return c.TransportCredentials.ClientHandshake(ctx, authority, countingSocket{socket, c.received})
}

func (c countingCredentials) Clone() credentials.TransportCredentials {
	return countingCredentials{c.TransportCredentials.Clone(), c.received}
}

type countingSocket struct {
	net.Conn
	received *atomic.Int64
}

func (s countingSocket) Read(buffer []byte) (int, error) {
	length, err := s.Conn.Read(buffer)
	s.received.Add(int64(length))
	return length, err
}
