package routing

import (
	"fmt"
	"math"
	"net/http"
	"testing"

	"github.com/cespare/xxhash/v2"
	"google.golang.org/protobuf/encoding/prototext"

	pb "quorate.invalid/quorate/quoratepb"
)

const oneTier = `rules {tiers {groups: 1 pools {weight: 1}}} `

// bench is a balancer whose connections succeed at once.
type bench struct {
	testing.TB
	*Balancer
	connections, wakeUps int
}

type noConnection struct{}

func (noConnection) Close() {}

func (b *bench) Connect(*Backend) (Connection, State) {
	b.connections++
	return noConnection{}, Ready
}

func (b *bench) Changed(State) { b.wakeUps++ }

// newBench takes a plan and the targets a, b, c and so on, in protobuf's text format.
func newBench(t testing.TB, plan string, targets ...string) *bench {
	text := "snapshot: true plan {" + plan + "}"
	for index, target := range targets {
		text += fmt.Sprintf(` put {id: "%c" endpoint: "%[1]c:1" rings {points: 256} %s}`, 'a'+index, target)
	}
	update := &pb.WatchRoutingResponse{}
	if err := prototext.Unmarshal([]byte(text), update); err != nil {
		t.Fatal(err)
	}
	for _, target := range update.Put {
		target.Group = max(target.Group, 1)
	}
	b := &bench{TB: t}
	b.Balancer = NewBalancer(b)
	b.Update((&Table{}).Apply(update))
	t.Cleanup(b.Close)
	return b
}

func plain() *Call { return &Call{Headers: http.Header{}} }

func keyed(key int) *Call {
	return &Call{Headers: http.Header{}, HasKey: true, Hash: xxhash.Sum64String(fmt.Sprint(key))}
}

func (b *bench) start(call *Call) Attempt {
	b.Helper()
	attempt, err := b.Pick(call)
	if err != nil {
		b.Fatal(err)
	}
	return attempt
}

func (b *bench) run(call *Call) string {
	b.Helper()
	attempt := b.start(call)
	attempt.Finish(Inconclusive)
	return attempt.Backend.ID
}

func (b *bench) refusal(call *Call) error {
	_, err := b.Pick(call)
	return err
}

// hasShares checks the percentage of calls that each target gets. 0 means no call at all.
func (b *bench) hasShares(newCall func() *Call, percentages ...float64) {
	b.Helper()
	got := make([]float64, len(percentages))
	for range 20_000 {
		got[b.run(newCall())[0]-'a'] += 0.005
	}
	for index, want := range percentages {
		if math.Abs(got[index]-want) > min(want, 2.5) {
			b.Fatalf("got the shares %.1f, want %v", got, percentages)
		}
	}
}

func equal[T comparable](t testing.TB, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}
