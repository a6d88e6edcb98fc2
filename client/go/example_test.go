package quorate_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"quorate.invalid/quorate"
)

func ExampleClient_Lock() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	lock := must(client.Lock(ctx, "/locks/journal"))
	entry := quorate.OpCreate("/entry-", []byte("paid"), quorate.Sequential())
	_, err := client.Txn(ctx, lock.Guard(), entry)
	fmt.Println("written:", err == nil)

	lock.Close()
	_, err = client.Txn(ctx, lock.Guard(), entry)
	fmt.Println("fenced:", errors.Is(err, quorate.ErrGuardFailed))
	// Output:
	// written: true
	// fenced: true
}

func ExampleClient_Set() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	must(client.Put(ctx, "/stock/apples", []byte("10")))
	node := must(client.Get(ctx, "/stock/apples"))
	for range 2 {
		_, err := client.Set(ctx, "/stock/apples", []byte("9"), node.Stat.Version)
		fmt.Println("conflict:", errors.Is(err, quorate.ErrBadVersion))
	}
	// Output:
	// conflict: false
	// conflict: true
}

func ExampleClient_Watch() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	must(client.Put(ctx, "/mode", []byte("day")))
	node := must(client.Get(ctx, "/mode"))
	must(client.Put(ctx, "/mode", []byte("night")))
	// The watch starts at the read, so it gets the change in between.
	for event, err := range client.Watch(ctx, "/mode", node.Zxid) {
		fmt.Printf("%s\n", must(event, err).Data)
		break
	}
	// Output: night
}

func ExampleClient_Cache() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	must(client.Put(ctx, "/flags/search", []byte("on")))
	cache := must(client.Cache(ctx, "/flags"))
	defer cache.Close()
	node, _ := cache.Get("/flags/search")
	fmt.Printf("%s\n", node.Data)
	// Output: on
}

func ExampleClient_WatchConfigValue() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	must(client.SetConfigValue(ctx, "log-level", []byte("debug")))
	for value, err := range client.WatchConfigValue(ctx, "log-level") {
		fmt.Printf("%s\n", must(value, err).Data)
		break
	}
	// Output: debug
}

func ExampleClient_Lead() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	err := client.Lead(ctx, "/elections/reports", []byte("host-1"), func(ctx context.Context, _ *quorate.Lock) error {
		// This context ends with the leadership.
		leader, err := client.Leader(ctx, "/elections/reports")
		fmt.Printf("%s leads\n", leader.Value)
		return err
	})
	fmt.Println("error:", err)
	// Output:
	// host-1 leads
	// error: <nil>
}

func ExampleClient_KeepEphemeral() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	worker := must(client.KeepEphemeral(ctx, "/worker-1", []byte("starting")))
	defer worker.Close()
	if err := worker.Set(ctx, []byte("ready")); err != nil {
		panic(err)
	}
	fmt.Printf("%s\n", must(client.Get(ctx, "/worker-1")).Data)
	// Output: ready
}

func ExampleClient_Register() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	registration := must(client.Register(ctx, "search", quorate.NewInstance("search-1", "127.0.0.1", 9000)))
	defer registration.Close()
	fmt.Println(must(client.Owner(ctx, "search", "customer-42")).Endpoint)
	// Output: 127.0.0.1:9000
}

func ExampleClient_Register_shards() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	serving := make(chan struct{})
	serve := func(shard *quorate.Shard) {
		shard.Confirm() // after loading its state
		close(serving)
		<-shard.Revoked()
		fmt.Println("saving shard", shard.Number())
	}
	instance := quorate.NewInstance("carts-1", "127.0.0.1", 9001)
	registration := must(client.Register(ctx, "carts", instance, quorate.WithShards(1, serve)))
	<-serving
	registration.Close()
	// Output: saving shard 0
}

func ExampleClient_Transport() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "hello") }))
	defer server.Close()
	instance := quorate.NewInstance("greeter-1", "127.0.0.1", server.Listener.Addr().(*net.TCPAddr).Port)
	instance.Protocol = "http"
	must(client.Register(ctx, "greeter", instance))

	greeter := must(client.Transport("greeter"))
	defer greeter.Close()
	response := must((&http.Client{Transport: greeter}).Get("http://greeter/"))
	defer response.Body.Close()
	fmt.Printf("%s\n", must(io.ReadAll(response.Body)))
	// Output: hello
}

func ExampleClient_Dial() {
	ctx := context.Background()
	client := must(quorate.New(ctx, quorate.Config{Endpoints: []string{setting("TEST_MEMBERS")}}))
	defer client.Close()

	listener := must(net.Listen("tcp", "127.0.0.1:0"))
	server := grpc.NewServer()
	healthpb.RegisterHealthServer(server, health.NewServer())
	go server.Serve(listener)
	defer server.Stop()
	must(client.Register(ctx, "prices", quorate.NewInstance("prices-1", "127.0.0.1", listener.Addr().(*net.TCPAddr).Port)))

	prices := must(client.Dial("quorate:///prices", grpc.WithTransportCredentials(insecure.NewCredentials())))
	defer prices.Close()
	fmt.Println(must(healthpb.NewHealthClient(prices).Check(ctx, &healthpb.HealthCheckRequest{})).Status)
	// Output: SERVING
}
