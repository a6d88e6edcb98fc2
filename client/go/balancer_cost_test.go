//go:build unix

package quorate_test

import (
	"fmt"
	"net"
	"syscall"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// The two channels take turns, so that other load affects both alike. The CPU time includes the servers'.
func BenchmarkCallBesideGRPCsRoundRobin(b *testing.B) {
	const batch = 100
	client := quoratetest.Start(b).Client()
	var state resolver.State
	for id := range 3 {
		listener := must(net.Listen("tcp", "127.0.0.1:0"))
		serveCalls(b, listener, respondWith(""))
		instance := quorate.NewInstance(fmt.Sprint(id), "127.0.0.1", listener.Addr().(*net.TCPAddr).Port)
		must(client.Register(b.Context(), "web", instance))
		state.Addresses = append(state.Addresses, resolver.Address{Addr: listener.Addr().String()})
	}
	fixed := manual.NewBuilderWithScheme("fixed")
	fixed.InitialState(state)
	theirs := must(grpc.NewClient("fixed:///web", plaintextCalls, grpc.WithResolvers(fixed),
		grpc.WithDefaultServiceConfig(`{"loadBalancingConfig": [{"round_robin": {}}]}`)))
	defer theirs.Close()
	ours := must(client.Dial("quorate:///web", plaintextCalls))
	defer ours.Close()
	spent := map[*grpc.ClientConn]float64{ours: 0, theirs: 0}
	for b.Loop() {
		for conn := range spent {
			before := processorNanoseconds()
			for range batch {
				must(identify(b.Context(), conn, ""))
			}
			spent[conn] += processorNanoseconds() - before
		}
	}
	b.ReportMetric(spent[ours]/float64(b.N*batch), "cpu-ns/call")
	b.ReportMetric(spent[ours]/spent[theirs], "ratio")
}

func processorNanoseconds() float64 {
	var usage syscall.Rusage
	syscall.Getrusage(syscall.RUSAGE_SELF, &usage)
	return float64(usage.Utime.Nano() + usage.Stime.Nano())
}
