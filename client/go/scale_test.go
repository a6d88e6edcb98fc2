//go:build unix

package quorate_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/stats"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratetest"
)

func BenchmarkBytesOfAChangeAmong2000(b *testing.B) {
	cluster := quoratetest.Start(b)
	registry := pb.NewRegistryClient(cluster.Client().Conn())
	register := func(number int) {
		instance := quorate.NewInstance(fmt.Sprint("pod-", number), "127.0.0.1", 1+number)
		must(registry.Register(b.Context(), &pb.RegisterRequest{Service: "web", Instance: instance}))
	}
	count := 2000
	concurrently(count, register)
	caller, traffic := connectCounted(b, cluster)
	must(caller.Owner(b.Context(), "web", "key"))
	first := traffic.bytes.Swap(0)
	for b.Loop() {
		seen := traffic.tables.Load()
		register(count)
		count++
		for traffic.tables.Load() == seen {
			time.Sleep(time.Millisecond)
		}
	}
	b.ReportMetric(float64(first), "bytes/first-copy")
	b.ReportMetric(float64(traffic.bytes.Load())/float64(b.N), "bytes/change")
}

// The CPU time includes that of the write.
func BenchmarkChangeInACache(b *testing.B) {
	for _, nodes := range []int{100, 100_000} {
		b.Run(fmt.Sprint(nodes), func(b *testing.B) {
			cluster := quoratetest.Start(b)
			writer := cluster.Client()
			value := make([]byte, 100)
			must(writer.Create(b.Context(), "/tree", nil))
			create := func(number int) { must(writer.Create(b.Context(), fmt.Sprint("/tree/", number), value)) }
			concurrently(nodes, create)
			reader, traffic := connectCounted(b, cluster)
			cache := must(reader.Cache(b.Context(), "/tree"))
			traffic.bytes.Store(0)
			before := processorNanoseconds()
			for b.Loop() {
				create(nodes)
				for isCached := false; !isCached; time.Sleep(time.Millisecond) {
					_, isCached = cache.Get(fmt.Sprint("/tree/", nodes))
				}
				nodes++
			}
			b.ReportMetric((processorNanoseconds()-before)/float64(b.N), "cpu-ns/change")
			b.ReportMetric(float64(traffic.bytes.Load())/float64(b.N), "bytes/change")
			if cached := len(cache.Children("/tree")); cached != nodes {
				b.Fatalf("the cache has %d of %d nodes", cached, nodes)
			}
		})
	}
}

func concurrently(count int, work func(int)) {
	const workers = 128
	var group sync.WaitGroup
	for first := range workers {
		group.Go(func() {
			for number := first; number < count; number += workers {
				work(number)
			}
		})
	}
	group.Wait()
}

func connectCounted(b *testing.B, cluster *quoratetest.Server) (*quorate.Client, *inbound) {
	traffic := &inbound{}
	client := must(quorate.New(b.Context(), quorate.Config{
		Endpoints: []string{cluster.Endpoint()}, DialOptions: []grpc.DialOption{grpc.WithStatsHandler(traffic)},
	}))
	b.Cleanup(client.Close)
	return client, traffic
}

// inbound counts the bytes of all messages that a client receives, and the updates of routing tables among them.
type inbound struct{ bytes, tables atomic.Int64 }

func (i *inbound) HandleRPC(_ context.Context, event stats.RPCStats) {
	if message, ok := event.(*stats.InPayload); ok {
		i.bytes.Add(int64(message.WireLength))
		if _, ok := message.Payload.(*pb.WatchRoutingResponse); ok {
			i.tables.Add(1)
		}
	}
}

func (*inbound) TagRPC(ctx context.Context, _ *stats.RPCTagInfo) context.Context   { return ctx }
func (*inbound) TagConn(ctx context.Context, _ *stats.ConnTagInfo) context.Context { return ctx }
func (*inbound) HandleConn(context.Context, stats.ConnStats)                       {}
