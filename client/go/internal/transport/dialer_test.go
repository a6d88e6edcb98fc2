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
			// The clock is simulated, and no attempt gets a response.
			synctest.Test(t, func(t *testing.T) {
				var attempts atomic.Int32
				hang := grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
					attempts.Add(1)
					<-ctx.Done()
					return nil, ctx.Err()
				})
				config := Options{Addresses: each.addresses, HealthTimeout: 2 * time.Second, DialOptions: []grpc.DialOption{hang}}
				dialer, err := newMemberDialer(config, &login{}, &failure.Log{Logger: slog.New(slog.DiscardHandler)})
				if err != nil {
					t.Fatal(err)
				}
				ctx, cancel := context.WithTimeout(t.Context(), 3900*time.Millisecond)
				defer cancel()
				leaving := departure{endpoint: each.addresses[0], isStuck: each.isStuck}
				dialer.search(ctx, leaving, nil, func(failed *Channel, _ error) { failed.Close() })
				if got := attempts.Load(); got != each.attempts {
					t.Errorf("%d attempts have started, want %d", got, each.attempts)
				}
			})
		})
	}
}
