package quorate

import (
	"context"
	"iter"
)

// ConnectionState says whether a client can reach the cluster.
type ConnectionState struct {
	// Connected is set while the client has a member that is in contact with a quorum.
	Connected bool
	// Endpoint is that member's entry in Config.Endpoints.
	Endpoint string
	// Err is the latest reason why the client is not connected. It is [ErrClosed] once the client is closed.
	Err error
}

// State returns the state of the connection. It makes no request.
func (c *Client) State() ConnectionState {
	state, _ := c.conn.observe()
	return state
}

// WatchState yields the current state, and then a new one whenever the client loses or finds a member. It may skip
// states that have already passed. It ends with ctx, or after the state of a closed client.
func (c *Client) WatchState(ctx context.Context) iter.Seq[ConnectionState] {
	return func(yield func(ConnectionState) bool) {
		var last *ConnectionState
		for ctx.Err() == nil {
			state, changed := c.conn.observe()
			isClosed := state.Err == ErrClosed
			if last == nil || last.Endpoint != state.Endpoint || isClosed {
				if !yield(state) || isClosed {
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

// outage returns the fault that keeps calls from being sent, or nil.
func (c *Client) outage() error {
	if err := c.State().Err; err != nil || c.session == nil {
		return err
	}
	c.session.mu.Lock()
	defer c.session.mu.Unlock()
	return c.session.fault
}
