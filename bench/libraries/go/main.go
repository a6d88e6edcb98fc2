// Command worker puts load on Quorate, etcd or ZooKeeper. ../worker.py describes the protocol.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"
)

const callersMax = 256

var value = make([]byte, 100)

// target is one client of a system.
type target interface {
	create(ctx context.Context, path string) error
	set(ctx context.Context, path string) error
	get(ctx context.Context, path string) error
	lock(ctx context.Context, path string) (unlock func() error, err error)
	// watch calls changed in the background, once it has the new value of each later write.
	watch(ctx context.Context, path string, changed func()) error
	register(ctx context.Context, id string) error
}

type operation func(ctx context.Context, path string) error

func main() {
	ctx := context.Background()
	client := connect(ctx)
	lockAndUnlock := func(ctx context.Context, path string) error { return must(client.lock(ctx, path))() }
	operations := map[string]operation{"set": client.set, "get": client.get, "lock": lockAndUnlock}
	var watchers watchers
	steps := map[string]step{
		"lone-set":  timed(client.set),
		"lone-get":  timed(client.get),
		"hand-over": handOver(client),
		"notify":    watchers.notify(client),
	}
	for {
		var name string
		var callers, amount int
		if _, err := fmt.Scanln(&name, &callers, &amount); err != nil {
			return
		}
		switch name {
		case "create":
			for caller := range callersMax {
				check(client.create(ctx, pathOf(caller)))
			}
			fmt.Println(callersMax)
		case "register", "hold":
			for number := range callers {
				openIdle(ctx, name, number, amount)
			}
			fmt.Println(callers)
		case "watch":
			watchers.open(ctx, callers)
			fmt.Println(callers)
		case "lone-set", "lone-get", "hand-over", "notify":
			fmt.Println(pace(ctx, steps[name], callers, time.Duration(amount)*time.Millisecond))
		default:
			fmt.Println(repeat(ctx, operations[name], callers, time.Duration(amount)*time.Millisecond))
		}
	}
}

func openIdle(ctx context.Context, name string, number, count int) {
	client := connect(ctx)
	for item := range count {
		if id := fmt.Sprint(name, "-", number, "-", item); name == "hold" {
			must(client.lock(ctx, "/"+id))
		} else {
			check(client.register(ctx, id))
		}
	}
}

func connect(ctx context.Context) target {
	endpoints := strings.Split(os.Args[2], ",")
	switch os.Args[1] {
	case "quorate":
		return connectQuorate(ctx, endpoints)
	case "etcd":
		return connectEtcd(endpoints)
	default:
		return connectZooKeeper(endpoints)
	}
}

func repeat(ctx context.Context, call operation, callers int, duration time.Duration) int64 {
	deadline := time.Now().Add(duration)
	var count atomic.Int64
	var group sync.WaitGroup
	for caller := range callers {
		group.Go(func() {
			// Both clients would retry forever, which would hide a stall.
			ctx, cancel := context.WithTimeout(ctx, duration+time.Minute)
			defer cancel()
			path := pathOf(caller)
			for time.Now().Before(deadline) {
				check(call(ctx, path))
				count.Add(1)
			}
		})
	}
	group.Wait()
	return count.Load()
}

func pathOf(caller int) string { return fmt.Sprint("/go-", caller) }

func must[T any](value T, err error) T {
	check(err)
	return value
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
