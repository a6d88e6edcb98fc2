//go:build calling

// Command calling lists the instances of the service billing, and calls it over gRPC and HTTP.
//
//	go run calling.go ENDPOINTS
//
// Set ZONE to the caller's zone. If the instances use TLS, set CA_FILE, CERT_FILE and KEY_FILE.
package main

import (
	"context"
	"fmt"
	"net/http"
	"os"

	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"quorate.invalid/quorate"
)

func main() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: os.Args[1:]}))
	defer client.Close()

	for _, instance := range must(client.Instances(ctx, "billing")) {
		fmt.Println(instance.Id, instance.Status)
	}

	zone := quorate.WithZone(os.Getenv("ZONE"))
	files := quorate.WithInstanceTLS(quorate.InstanceTLS{
		CAFile: os.Getenv("CA_FILE"), CertFile: os.Getenv("CERT_FILE"), KeyFile: os.Getenv("KEY_FILE"),
	})
	billing := must(client.Dial("quorate:///billing", zone, files))
	defer billing.Close()
	keyed := quorate.WithKey(ctx, "customer-42")
	reply := must(healthpb.NewHealthClient(billing).Check(keyed, &healthpb.HealthCheckRequest{}))
	fmt.Println(reply.Status)

	transport := must(client.Transport("billing", zone, files))
	defer transport.Close()
	web := &http.Client{Transport: transport}
	response := must(web.Get("http://billing/invoices"))
	defer response.Body.Close()
	fmt.Println(response.Status)
}

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
