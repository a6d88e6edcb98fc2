package routing

import (
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

func TestIdleInstancesGetTheSharesOfTheirAlgorithm(t *testing.T) {
	for algorithm, share := range map[string]float64{
		"ROUND_ROBIN": 50, "RANDOM": 50, "WEIGHTED_ROUND_ROBIN": 20, "WEIGHTED_RANDOM": 20, "LEAST_REQUEST": 20,
		"PEAK_EWMA": 20, "LEAST_LOAD": 20, "RING_HASH": 20, "MAGLEV": 20,
	} {
		t.Run(algorithm, func(t *testing.T) {
			b := newBench(t, oneTier+"policy {balancing: BALANCING_"+algorithm+"}", "weight: 1", "weight: 4")
			b.hasShares(plain, share, 100-share)
		})
	}
}

func TestAdaptiveAlgorithmsAvoidTheWorseInstance(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		newBench(t, oneTier+"policy {balancing: BALANCING_LEAST_LOAD}", "load: 900", "").hasShares(plain, 43.4, 56.6)

		b := newBench(t, oneTier+"policy {balancing: BALANCING_LEAST_REQUEST}", "", "")
		b.startAt("a")
		b.hasShares(plain, 0, 100)

		b = newBench(t, oneTier+"policy {balancing: BALANCING_PEAK_EWMA}", "", "")
		slow := b.startAt("a")
		time.Sleep(time.Second)
		slow.Finish(Success)
		b.hasShares(plain, 0, 100)
	})
}

func TestStreamIsNoLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, oneTier+"policy {balancing: BALANCING_PEAK_EWMA}", "", "")
		unary := b.startAt("b")
		time.Sleep(time.Second)
		unary.Finish(Success)
		stream := b.start(&Call{IsStream: true})
		equal(t, stream.Backend.ID, "a")
		b.hasShares(plain, 100, 0)
		time.Sleep(5 * time.Second)
		stream.Finish(Success)
		b.hasShares(plain, 100, 0)
	})
}

func TestUpdatesApplyTogetherInOrder(t *testing.T) {
	before := newBench(t, oneTier, "", "").table
	after := before.Apply(
		&pb.WatchRoutingResponse{Version: 2, Removed: []string{"a"}, Put: []*Target{{Id: "c"}}},
		&pb.WatchRoutingResponse{Version: 3, Removed: []string{"c"}})
	equal(t, after.Version, 3)
	equal(t, after.targets.count(), 1)
	equal(t, before.callable()[0].Id+after.callable()[0].Id, "ab")
}

// startAt starts a call with a key that the instance owns.
func (b *bench) startAt(id string) Attempt {
	for key := 0; ; key++ {
		if b.table.Owner(keyed(key).Hash).Id == id {
			return b.start(keyed(key))
		}
	}
}

func TestStandbyGetsCallsOnlyAfterAFailedAttempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, `rules {tiers {groups: 1 pools {weight: 1}} tiers {groups: 2 pools {weight: 1}}}`,
			"", "group: 2")
		b.hasShares(plain, 100, 0)
		b.backend("a").Disconnected()
		equal(t, b.refusal(plain()), ErrWait)
		b.backend("a").ConnectFailed(io.EOF)
		b.backend("a").Disconnected()
		b.hasShares(plain, 0, 100)

		b.backend("b").ConnectFailed(io.EOF)
		equal(t, b.refusal(plain()), ErrWait)
		time.Sleep(2 * recoveryTimeout)
		equal(t, b.refusal(plain()).Error(), "has no connection to its instance a: EOF")
		b.backend("a").Connected()
		b.hasShares(plain, 100, 0)
	})
}

func TestRouteAppliesWhileItHasAnInstance(t *testing.T) {
	b := newBench(t, `
		rules {prefix: "/new" headers {name: "x" value: "1,2"} tiers {groups: 1 pools {release: "3" weight: 1}}}
		rules {tiers {groups: 1 pools {release: "1" weight: 9} pools {release: "2" weight: 1}}}`,
		`release: "1"`, `release: "2"`, `release: "3"`)
	request := func(path string, values ...string) func() *Call {
		return func() *Call { return &Call{Path: path, Headers: http.Header{"X": values}} }
	}
	b.hasShares(request("/new/a", "1", "2"), 0, 0, 100)
	b.hasShares(request("/new/a", "1"), 90, 10, 0)
	b.hasShares(request("/old", "1,2"), 90, 10, 0)
	b.backend("c").ConnectFailed(io.EOF)
	b.hasShares(request("/new/a", "1,2"), 90, 10, 0)
}

func TestFailoverMovesOnlyTheKeysOfAFailedInstance(t *testing.T) {
	const split = `rules {tiers {groups: 1
		pools {release: "1" weight: 50} pools {release: "2" weight: 30} pools {release: "3" weight: 20}
		key_ranges {length: 50} key_ranges {pool: 1 length: 30} key_ranges {pool: 2 length: 20}}}`
	for _, plan := range []string{
		oneTier + "policy {balancing: BALANCING_RING_HASH}",
		oneTier + "policy {balancing: BALANCING_MAGLEV}",
		split + "policy {balancing: BALANCING_RING_HASH}",
	} {
		releases := []string{`release: "1"`, `release: "2"`, `release: "3"`}
		healthy, failing := newBench(t, plan, releases...), newBench(t, plan, releases...)
		strict := newBench(t, plan+" enforces_ownership: true", releases...)
		failing.backend("b").ConnectFailed(io.EOF)
		strict.backend("b").ConnectFailed(io.EOF)
		for key := range 200 {
			owner := healthy.run(keyed(key))
			equal(t, failing.run(keyed(key)) != owner, owner == "b")
			equal(t, strict.refusal(keyed(key)) != nil, owner == "b")
		}
	}
}

func TestHotKeySpillsOverWithFailover(t *testing.T) {
	b := newBench(t, oneTier+"policy {balancing: BALANCING_RING_HASH}", "", "")
	owner := b.run(keyed(1))
	for range 80 {
		b.start(keyed(1))
	}
	equal(t, b.backend(owner).inFlight.Load(), 50)
}

func TestEjectionGrowsIsLimitedAndEndsSlowly(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, oneTier+"policy {balancing: BALANCING_WEIGHTED_ROUND_ROBIN}", "", "")
		fail := func(id string, times int) {
			for range times {
				b.startAt(id).Finish(Failure)
			}
		}
		fail("a", 4)
		b.startAt("a").Finish(Success)
		fail("a", 4)
		b.hasShares(plain, 50, 50)
		fail("a", 1)
		fail("b", 5)
		b.hasShares(plain, 0, 100)
		equal(t, b.startAt("a").Backend.ID, "a")
		time.Sleep(15 * time.Second)
		b.hasShares(plain, 33, 67)
		fail("a", 5)
		time.Sleep(15 * time.Second)
		b.hasShares(plain, 0, 100)
		b.backend("b").ConnectFailed(io.EOF)
		b.hasShares(plain, 100, 0)
	})
}

func TestConsecutiveTimeoutsReplaceTheConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, oneTier, "")
		for range 5 {
			equal(t, b.connections, 1)
			attempt := b.start(plain())
			time.Sleep(time.Second)
			attempt.Finish(Timeout)
		}
		equal(t, b.connections, 2)
	})
}

func TestCircuitBreakerQueuesAndThenRejects(t *testing.T) {
	b := newBench(t, oneTier+"policy {balancing: BALANCING_RANDOM circuit_breaker {requests: 1 pending: 1}}", "", "")
	first := b.start(plain())
	b.start(plain())
	abandoned, waiting := plain(), plain()
	equal(t, b.refusal(abandoned), ErrWait)
	equal(t, errors.Is(b.refusal(plain()), ErrLimited), true)
	abandoned.StopWaiting()
	equal(t, b.refusal(waiting), ErrWait)
	equal(t, b.refusal(waiting), ErrWait)
	b.wakeUps = 0
	first.Finish(Success)
	equal(t, b.wakeUps, 1)
	equal(t, b.run(waiting), first.Backend.ID)
}

func TestRateLimitAndRetryBudgetRefill(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, oneTier+`policy {
			rate_limit {per_second: 10 burst: 20} retry_budget {permille: 200 attempts_max: 2}}`, "")
		count := func() (callsAndRetries [2]int) {
			for call := plain(); b.refusal(call) == nil; call = plain() {
				callsAndRetries[0]++
				for call.TakeRetry() {
					callsAndRetries[1]++
				}
			}
			return callsAndRetries
		}
		equal(t, count(), [2]int{20, 4})
		time.Sleep(time.Second)
		equal(t, count(), [2]int{10, 2})
		time.Sleep(time.Hour)
		equal(t, count(), [2]int{20, 4})
	})
}

func TestUnknownSettingsAreNamedAndIgnored(t *testing.T) {
	b := newBench(t, oneTier+"policy {balancing: 99}", "", "weight: 9")
	b.hasShares(plain, 50, 50)
	b.table.Plan.Policy.ProtoReflect().SetUnknown([]byte{0xf8, 0x07, 1})
	equal(t, strings.Join(UnknownSettings(b.table.Plan), ", "), "balancing 99, a field of Policy")
	equal(t, len(UnknownSettings(nil)), 0)
}

func TestRestartEndsAnEjectionButAReconnectDoesNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newBench(t, oneTier, "", "")
		for range 5 {
			attempt := b.startAt("a")
			time.Sleep(time.Second)
			attempt.Finish(Timeout)
		}
		b.backend("a").Connected()
		b.hasShares(plain, 0, 100)
		b.backend("a").ConnectFailed(io.EOF)
		b.backend("a").Connected()
		b.hasShares(plain, 50, 50)
	})
}
