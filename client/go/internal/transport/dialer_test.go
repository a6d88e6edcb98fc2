package transport

import (
	"context"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate/internal/failure"
)

// newHangingDialer returns a dialer whose attempts get no response. It needs a simulated clock.
func newHangingDialer(t *testing.T, addresses []string, onAttempt func(address string)) *memberDialer {
	hang := grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
		onAttempt(address)
		<-ctx.Done()
		return nil, ctx.Err()
	})
	config := Options{Addresses: addresses, HealthTimeout: 2 * time.Second, DialOptions: []grpc.DialOption{hang}}
	dialer, err := newMemberDialer(config, &login{}, &failure.Log{Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	return dialer
}

func searchFor(t *testing.T, dialer *memberDialer, leaving departure, duration time.Duration) {
	ctx, cancel := context.WithTimeout(t.Context(), duration)
	defer cancel()
	dialer.search(ctx, leaving, nil, func(failed *Channel, _ error) { failed.Close() })
}

func TestASearchDoesNotStartWhereAnInterruptedOneWasWaiting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addresses := []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}
		dialled := make(chan string, 1)
		dialer := newHangingDialer(t, addresses, func(address string) { dialled <- address })
		previous := ""
		for range 30 {
			searchFor(t, dialer, departure{endpoint: addresses[0]}, time.Second)
			first := <-dialled
			if first == previous || first == addresses[0] {
				t.Fatalf("the search has started with %s, after an attempt on %s", first, previous)
			}
			previous = first
		}
	})
}

func TestOnlyAStuckMemberBehindOneAddressCausesQuickAttempts(t *testing.T) {
	one, three := []string{"127.0.0.1:1"}, []string{"127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"}
	for name, each := range map[string]struct {
		addresses []string
		isStuck   bool
		attempts  int32
	}{
		"stuck behind one address": {one, true, 1 + quickAttempts},
		"dead behind one address":  {one, false, 2},
		"stuck among three":        {three, true, 2},
		"dead among three":         {three, false, 2},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var attempts atomic.Int32
				dialer := newHangingDialer(t, each.addresses, func(string) { attempts.Add(1) })
				searchFor(t, dialer, departure{endpoint: each.addresses[0], isStuck: each.isStuck}, 3900*time.Millisecond)
				if got := attempts.Load(); got != each.attempts {
					t.Errorf("%d attempts have started, want %d", got, each.attempts)
				}
			})
		})
	}
}
