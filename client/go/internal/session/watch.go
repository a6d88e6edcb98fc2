package session

import (
	"math"
	"sync"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// A watch whose consumer is further behind is interrupted, and must be resumed from its position.
	watchBytesMax = 64 << 20
	// eventOverhead estimates the bytes that a buffered event takes besides its path and value.
	eventOverhead = 256
)

// Watch buffers the events of one watch on one stream, so that a slow consumer delays nothing else. It is safe for
// concurrent use.
type Watch struct {
	ID uint64
	// Ready gets a value when Take has something new.
	Ready chan struct{}

	mu       sync.Mutex
	events   []*pb.WatchEvent
	bytes    int
	position *pb.Position
	err      error
}

// NewWatch returns an empty buffer. The id must be unique within the client.
func NewWatch(id uint64) *Watch { return &Watch{ID: id, Ready: make(chan struct{}, 1)} }

// After returns the position that follows all events of a transaction.
func After(zxid uint64) *pb.Position { return &pb.Position{Zxid: zxid, Ordinal: math.MaxUint32} }

// Take removes the buffered events. It also returns the position up to which no event is missing, which is nil until
// the watch has started, and the reason why the watch has ended, if it has.
func (w *Watch) Take() ([]*pb.WatchEvent, *pb.Position, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	events := w.events
	w.events = nil
	w.bytes = 0
	return events, w.position, w.err
}

// Push appends an event.
func (w *Watch) Push(event *pb.WatchEvent) {
	w.update(func() {
		if w.bytes > watchBytesMax {
			w.err = ErrInterrupted
			return
		}
		w.events = append(w.events, event)
		w.bytes += eventOverhead + len(event.Path) + len(event.Value.GetData())
		w.position = event.Position
	})
}

// Advance records that all events up to a position were pushed.
func (w *Watch) Advance(position *pb.Position) {
	w.update(func() { w.position = later(w.position, position) })
}

// End records that no more events follow.
func (w *Watch) End(err error) {
	w.update(func() { w.err = err })
}

func (w *Watch) update(change func()) {
	w.mu.Lock()
	defer w.mu.Unlock()
	// An ended watch misses events, so its position must not move.
	if w.err != nil {
		return
	}
	change()
	select {
	case w.Ready <- struct{}{}:
	default:
	}
}

// later returns the later of two positions, either of which may be nil.
func later(a, b *pb.Position) *pb.Position {
	if a == nil || b.GetZxid() > a.Zxid || b.GetZxid() == a.Zxid && b.GetOrdinal() > a.Ordinal {
		return b
	}
	return a
}
