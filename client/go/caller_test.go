package quorate_test

import (
	"net"
	"net/http"
	"os/exec"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

// This test is not parallel, because the compiler would take the processor from the others' leases.
func TestManualCallsAServiceOverGRPCAndHTTP(t *testing.T) {
	f := &fixture{T: t}
	cluster := quoratetest.Start(t)
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	f.serveHTTP(listener, func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/invoices" {
			server.ServeHTTP(w, r)
		}
	})
	instance := quorate.NewInstance("a", "127.0.0.1", listener.Addr().(*net.TCPAddr).Port)
	must(cluster.Client().Register(t.Context(), "billing", instance))
	command := exec.Command("go", "-C", "../examples/go", "run", "calling.go", cluster.Endpoint())
	command.Stderr = t.Output()
	output, err := command.Output()
	f.is(err, nil)
	f.equal(string(output), "a INSTANCE_STATUS_PASSING\nSERVING\n200 OK\n")
}
