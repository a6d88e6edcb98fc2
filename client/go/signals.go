package quorate

// wakeup wakes one goroutine. Notifications that it has not taken yet are merged.
type wakeup chan struct{}

func newWakeup() wakeup { return make(wakeup, 1) }

func (w wakeup) notify() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// broadcast wakes all goroutines that wait for a change of some state. That state's mutex guards it.
type broadcast struct{ waiting chan struct{} }

func (b *broadcast) next() <-chan struct{} {
	if b.waiting == nil {
		b.waiting = make(chan struct{})
	}
	return b.waiting
}

func (b *broadcast) notify() {
	if b.waiting != nil {
		close(b.waiting)
		b.waiting = nil
	}
}

func isDone(done <-chan struct{}) bool {
	select {
	case <-done:
		return true
	default:
		return false
	}
}
