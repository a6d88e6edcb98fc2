package routing

import (
	"sync"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

// budgetSeconds is the length of the window in which the retry budget counts calls.
const budgetSeconds = 10

// limits enforces a policy's rate limit and retry budget.
type limits struct {
	mu sync.Mutex
	// spent is the number of tokens that the bucket lacked at the time filled, so the zero value is a full bucket.
	spent  float64
	filled time.Time
	window [budgetSeconds]tally
}

type tally struct{ second, calls, retries int64 }

// admit counts a new call, unless it exceeds the limit, which may be nil.
func (l *limits) admit(limit *pb.RateLimit, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if limit != nil {
		// Concurrent calls can arrive here in another order than they read the clock.
		if now.After(l.filled) {
			refill := now.Sub(l.filled).Seconds() * float64(limit.PerSecond)
			l.spent = max(min(l.spent, float64(limit.Burst))-refill, 0)
			l.filled = now
		}
		if l.spent+1 > float64(limit.Burst) {
			return false
		}
		l.spent++
	}
	l.tallyAt(now).calls++
	return true
}

// admitRetry counts a retry, unless it exceeds the budget.
func (l *limits) admitRetry(budget *pb.RetryBudget, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	current := l.tallyAt(now)
	var calls, retries int64
	for _, past := range l.window {
		if current.second-past.second < budgetSeconds {
			calls += past.calls
			retries += past.retries
		}
	}
	if retries >= calls*int64(budget.Permille)/1000+budgetSeconds*int64(budget.PerSecondMin) {
		return false
	}
	current.retries++
	return true
}

func (l *limits) tallyAt(now time.Time) *tally {
	current := &l.window[now.Unix()%budgetSeconds]
	if current.second != now.Unix() {
		*current = tally{second: now.Unix()}
	}
	return current
}
