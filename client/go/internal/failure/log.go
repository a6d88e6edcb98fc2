package failure

import (
	"log/slog"
	"sync"
	"sync/atomic"
	"time"
)

const (
	logInterval = 5 * time.Second
	// Further messages are dropped while the application's handler blocks this many.
	blockedMax = 64
)

// Log passes each message to the application's logger once in an interval, because an outage hits every retry.
type Log struct {
	Logger *slog.Logger

	mu      sync.Mutex
	since   time.Time
	logged  map[string]bool
	running atomic.Int32
}

// Report logs a warning. The handler is the application's code, and so runs in a goroutine of its own.
func (l *Log) Report(message string, cause any) {
	l.mu.Lock()
	if time.Since(l.since) > logInterval {
		l.since = time.Now()
		l.logged = map[string]bool{}
	}
	isRepeated := l.logged[message]
	l.logged[message] = true
	l.mu.Unlock()
	if isRepeated || l.running.Load() >= blockedMax {
		return
	}
	l.running.Add(1)
	go func() {
		defer l.running.Add(-1)
		l.Logger.Warn("quorate: "+message, "cause", cause)
	}()
}

// Flush waits up to a second for the handler, so that no message outlives its client.
func (l *Log) Flush() {
	for deadline := time.Now().Add(time.Second); l.running.Load() > 0 && time.Now().Before(deadline); {
		time.Sleep(time.Millisecond)
	}
}
