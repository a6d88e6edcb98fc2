package routing

import (
	"slices"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

// recoveryTimeout is how long calls that have no other instance wait for one whose connection has just failed. In a
// deploy, the table that names its successor can arrive that much later.
const recoveryTimeout = time.Second

// State is the state of a connection. A lower value is better.
type State int

const (
	// Ready means that the connection takes calls.
	Ready State = iota
	// Connecting means that a first attempt is in progress. Calls wait for it before they try another pool or tier.
	Connecting
	// Recovering means that a connection that used to work has just failed. Calls wait for it as the last resort.
	Recovering
	// Failed lasts until an attempt succeeds.
	Failed
)

// Address says how to connect to an instance.
type Address struct {
	Endpoint, Protocol string
	UsesTLS            bool
	// ServerName and Identity are those of the plan, if UsesTLS.
	ServerName string
	Identity   *pb.ServiceIdentity
}

func (t *Table) addressOf(target *Target) Address {
	address := Address{Endpoint: target.Endpoint, Protocol: target.Protocol, UsesTLS: target.Tls}
	if target.Tls {
		address.ServerName = t.Plan.ServerName
		address.Identity = t.Plan.Identity
	}
	return address
}

func (a Address) equals(b Address) bool {
	if a.Identity != nil && b.Identity != nil && slices.Equal(a.Identity.Names, b.Identity.Names) {
		b.Identity = a.Identity
	}
	return a == b
}

// Connection keeps connecting to one instance, and reports its progress to its [Backend].
type Connection interface {
	// Close lets the calls in flight finish. It must not block.
	Close()
}

// Backend is an instance with its connection. A change of its address replaces it.
type Backend struct {
	ID         string
	Address    Address
	Connection Connection
	// IsSuspect means that calls on the previous connection have timed out, so this one must not start as ready.
	IsSuspect bool

	*history
	balancer *Balancer

	// The balancer's mutex guards these.
	state    State
	wasReady bool
	failure  error
	recovery *time.Timer
}

// Connected reports that the connection takes calls.
func (b *Backend) Connected() {
	b.change(func() {
		// The calls that a crash or a partition has failed say nothing about the instance after its return.
		wasUnreachable := b.state == Failed || b.state == Recovering && b.failure != errUnresponsive
		if now := time.Now(); wasUnreachable && b.isEjected(now) {
			b.ejectedUntil = now
		}
		b.setState(Ready)
	})
}

// Disconnected reports that a connection has ended, which servers cause routinely, and that another is being opened.
func (b *Backend) Disconnected() {
	b.change(func() {
		if b.state == Ready {
			b.setState(Connecting)
		}
	})
}

// ConnectFailed reports a failed attempt to connect.
func (b *Backend) ConnectFailed(cause error) {
	b.change(func() { b.fail(cause) })
}

func (b *Backend) fail(cause error) {
	b.failure = cause
	if b.state >= Recovering {
		return
	}
	if !b.wasReady {
		b.setState(Failed)
		return
	}
	b.setState(Recovering)
	b.recovery = time.AfterFunc(recoveryTimeout, func() {
		b.change(func() {
			if b.state == Recovering {
				b.setState(Failed)
			}
		})
	})
}

// change runs apply under the balancer's mutex, unless the backend has been removed.
func (b *Backend) change(apply func()) {
	b.balancer.mu.Lock()
	defer b.balancer.mu.Unlock()
	if b.balancer.backend(b.ID) != b {
		return
	}
	before := b.state
	apply()
	if b.state != before {
		b.balancer.invalidate()
	}
}

func (b *Backend) setState(state State) {
	b.stopRecovery()
	b.balancer.stateCounts[b.state]--
	b.balancer.stateCounts[state]++
	b.state = state
	b.wasReady = b.wasReady || state == Ready
}

func (b *Backend) close() {
	b.stopRecovery()
	b.balancer.stateCounts[b.state]--
	b.Connection.Close()
}

func (b *Backend) stopRecovery() {
	if b.recovery != nil {
		b.recovery.Stop()
	}
}
