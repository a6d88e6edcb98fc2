package routing

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"
)

var errUnresponsive = errors.New("consecutive calls have timed out")

// Network is a balancer's access to gRPC or HTTP. Its methods run under the balancer's mutex, so they must neither
// block nor call the balancer.
type Network interface {
	// Connect starts to connect to an instance, and returns the connection with its first state.
	Connect(*Backend) (Connection, State)
	// Changed must make the calls that wait pick again. It gets the best state of any connection.
	Changed(State)
}

// Balancer spreads the calls of one channel over a service's instances.
type Balancer struct {
	network Network
	limits  limits
	queue   queue
	// view is nil after a change. The next call builds it, so that a burst of changes costs only one.
	view atomic.Pointer[view]

	mu    sync.Mutex
	table *Table
	// targets and backends correspond, and are sorted by id. Rebuilding a map for each change would cost far more.
	targets     []*Target
	backends    []*Backend
	stateCounts [Failed + 1]int
	isClosed    bool
}

// NewBalancer returns a balancer without instances.
func NewBalancer(network Network) *Balancer { return &Balancer{network: network, table: &Table{}} }

// Update connects to a table's new instances, and disconnects from those that it lacks.
func (b *Balancer) Update(table *Table) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.isClosed {
		return
	}
	b.table = table
	b.targets = table.callable()
	old := b.backends
	var unused []*Backend
	b.backends = make([]*Backend, len(b.targets))
	for index, target := range b.targets {
		for len(old) > 0 && old[0].ID < target.Id {
			unused = append(unused, old[0])
			old = old[1:]
		}
		address := table.addressOf(target)
		if len(old) > 0 && old[0].ID == target.Id && old[0].Address.equals(address) {
			b.backends[index] = old[0]
			old = old[1:]
		} else {
			b.connect(index, &Backend{ID: target.Id, Address: address, history: &history{}})
		}
	}
	unused = append(unused, old...)
	for _, backend := range unused {
		backend.close()
	}
	b.invalidate()
}

// Close closes all connections.
func (b *Balancer) Close() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, backend := range b.backends {
		backend.close()
	}
	b.isClosed = true
	b.targets = nil
	b.backends = nil
	b.view.Store(nil)
}

// backend returns the backend with an id, or nil.
func (b *Balancer) backend(id string) *Backend {
	if index, isKnown := search(b.targets, id); isKnown {
		return b.backends[index]
	}
	return nil
}

func (b *Balancer) connect(index int, backend *Backend) {
	backend.balancer = b
	backend.Connection, backend.state = b.network.Connect(backend)
	backend.wasReady = backend.state == Ready || backend.IsSuspect
	b.stateCounts[backend.state]++
	b.backends[index] = backend
}

func (b *Balancer) invalidate() {
	b.view.Store(nil)
	b.notify()
}

func (b *Balancer) notify() {
	best := Ready
	for best < Failed && b.stateCounts[best] == 0 {
		best++
	}
	if !b.isClosed {
		b.network.Changed(best)
	}
}

func (b *Balancer) viewAt(now time.Time) *view {
	if current := b.view.Load(); current.isValid(now) {
		return current
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if !b.view.Load().isValid(now) {
		b.view.Store(newView(b.table, b.targets, b.backends, now))
	}
	return b.view.Load()
}

// eject takes a failing instance out of the traffic, unless the policy's share of instances is ejected already.
func (b *Balancer) eject(backend *Backend) {
	backend.change(func() {
		now := time.Now()
		ejected := 0
		for _, other := range b.backends {
			if other.isEjected(now) {
				ejected++
			}
		}
		outlier := b.table.outlier()
		if !backend.isEjected(now) && ejected < len(b.backends)*int(outlier.EjectedPermilleMax)/1000 {
			backend.eject(millis(outlier.EjectionMs), now)
			b.invalidate()
		}
	})
}

// reconnect replaces a connection on which calls time out, because TCP takes minutes to detect a dead host.
func (b *Balancer) reconnect(backend *Backend) {
	backend.change(func() {
		backend.timeouts.Store(0)
		backend.close()
		next := &Backend{ID: backend.ID, Address: backend.Address, IsSuspect: true, history: backend.history}
		index, _ := search(b.targets, next.ID)
		b.connect(index, next)
		next.fail(errUnresponsive)
		b.invalidate()
	})
}

// release ends a call's use of an instance.
func (b *Balancer) release(backend *Backend) {
	if b.queue.release(b.viewAt(time.Now()), backend) {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.notify()
	}
}
