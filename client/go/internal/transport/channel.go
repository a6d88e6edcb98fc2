package transport

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	health "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"quorate.invalid/quorate/internal/failure"
	pb "quorate.invalid/quorate/quoratepb"
)

// sessionsService stays healthy while the disks are full, unlike the member as a whole.
const sessionsService = "sessions"

// Channel is a connection to one endpoint.
type Channel struct {
	*grpc.ClientConn
	endpoint string
	// received counts the bytes that have arrived on the socket.
	received atomic.Int64
	// isRejected is set while the member rejects the credential, which another member may accept.
	isRejected atomic.Bool

	// FoundAt is when the member passed its first check. It is zero, like the next fields, if the member failed it.
	FoundAt time.Time
	// inUse ends when the connection gives the channel up.
	inUse context.Context
	// successors takes the channel with which Seek replaces this one.
	successors chan *Channel
}

// Received returns the number of bytes that have arrived, including those of incomplete messages.
func (c *Channel) Received() int64 { return c.received.Load() }

// NoteMessage records a sign of life. It is the only one if the application's dial options have replaced the transport
// credentials, which count the bytes.
func (c *Channel) NoteMessage() { c.received.Add(1) }

// check asks whether the member serves sessions.
func (c *Channel) check(ctx context.Context) error {
	response, err := health.NewHealthClient(c).Check(ctx, &health.HealthCheckRequest{Service: sessionsService})
	switch {
	case status.Code(err) == codes.NotFound:
		return failure.ErrOldMember
	// A team that has used up its connections may still renew and release.
	case err != nil && failure.From(err).Kind == pb.ErrorKind_ERROR_KIND_OVERLOADED:
		return nil
	case err == nil && response.Status != health.HealthCheckResponse_SERVING:
		return failure.New(pb.ErrorKind_ERROR_KIND_UNAVAILABLE, "the member has no quorum, or is starting or stopping")
	}
	return err
}

// describe adds the endpoint to an error.
func (c *Channel) describe(err error) error {
	described := *failure.From(err)
	described.Message = c.endpoint + ": " + described.Message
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
