// Command counter is a sharded gRPC service of counters, and its client. Its instances can run beside those of the Java
// and Rust examples.
//
//	counter serve ENDPOINTS ID
//	counter increment ENDPOINTS KEY...
//
// The configuration value counter.step says how much an increment adds. One instance keeps the sum of all counters in
// /counter-total. For each title in the queue /counter-requests, one instance stores that sum below /counter-reports.
// SIGTERM or Ctrl-C hands an instance's shards over.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"quorate.invalid/quorate"
)

// timeout limits the wait for the cluster, for a call and for a drain.
const timeout = 30 * time.Second

func main() {
	isServing := len(os.Args) == 4 && os.Args[1] == "serve"
	isIncrementing := len(os.Args) >= 4 && os.Args[1] == "increment"
	if !isServing && !isIncrementing {
		log.Fatal("expected `serve ENDPOINTS ID` or `increment ENDPOINTS KEY...`")
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	connecting, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	client, err := quorate.New(connecting, quorate.Config{Endpoints: os.Args[2:3]})
	if err != nil {
		log.Fatal(err)
	}
	if isServing {
		err = serve(ctx, client, os.Args[3])
	} else {
		err = printIncrements(ctx, client, os.Args[3:])
	}
	client.Close()
	if err != nil {
		log.Fatal(err)
	}
}

func printIncrements(ctx context.Context, client *quorate.Client, keys []string) error {
	conn, err := dial(client)
	if err != nil {
		return err
	}
	defer conn.Close()
	for _, key := range keys {
		value, err := increment(ctx, conn, key)
		if err != nil {
			return err
		}
		fmt.Println(key, value)
	}
	return nil
}
