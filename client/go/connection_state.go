package quorate

import (
	"context"
	"iter"

	"quorate.invalid/quorate/internal/transport"
)

// ConnectionState says whether a client can reach the cluster.
type ConnectionState struct {
	// Connected is set while the client has a member that is in contact with a quorum, and accepts its credential.
	Connected bool
	// Endpoint is that member's entry in Config.Endpoints.
	Endpoint string
	// Err is the latest reason why the client is not connected. It is [ErrClosed] once the client is closed.
	Err error
}

// State returns the state of the connection. It makes no request.
func (c *Client) State() ConnectionState {
	state, _ := c.conn.Observe()
	return ConnectionState(state)
}

// WatchState yields the current state, and then a new one whenever the client loses or finds a member. It may skip
// states that have already passed. It ends with ctx, or after the state of a closed client.
func (c *Client) WatchState(ctx context.Context) iter.Seq[ConnectionState] {
	return func(yield func(ConnectionState) bool) {
		var last *transport.State
		for ctx.Err() == nil {
			state, changed := c.conn.Observe()
			isClosed := state.Err == ErrClosed
			if last == nil || last.Endpoint != state.Endpoint || isClosed {
				if !yield(ConnectionState(state)) || isClosed {
					return
				}
			}
			last = &state
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}
}
