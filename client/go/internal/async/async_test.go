package async

import "testing"

func TestBackoffStartsAgainOnlyAfterAStreamThatHasLasted(t *testing.T) {
	var delays Backoff
	for range 10 {
		delays.NextAfter(0)
	}
	if delay := delays.NextAfter(stableAfter); delay < backoffMax/2 || delay > backoffMax {
		t.Errorf("the delay after many short streams is %v", delay)
	}
	if delay := delays.NextAfter(2 * stableAfter); delay > backoffMin {
		t.Errorf("the delay after a long stream is %v", delay)
	}
}
