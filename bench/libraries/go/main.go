// Command worker puts load on Quorate or etcd. ../worker.py describes the protocol.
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
	// lock takes a free lock, and releases it.
	lock(ctx context.Context, path string) error
	// hold takes a free lock, and keeps it.
	hold(ctx context.Context, path string) error
	register(ctx context.Context, id string) error
}

type operation func(ctx context.Context, path string) error

func main() {
	ctx := context.Background()
	client := connect(ctx)
	operations := map[string]operation{"set": client.set, "get": client.get, "lock": client.lock}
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
		default:
			fmt.Println(repeat(ctx, operations[name], callers, time.Duration(amount)*time.Millisecond))
		}
	}
}

func openIdle(ctx context.Context, name string, number, count int) {
	client := connect(ctx)
	for item := range count {
		if id := fmt.Sprint(name, "-", number, "-", item); name == "hold" {
			check(client.hold(ctx, "/"+id))
		} else {
			check(client.register(ctx, id))
		}
	}
}

func connect(ctx context.Context) target {
	endpoints := strings.Split(os.Args[2], ",")
	if os.Args[1] == "quorate" {
		return connectQuorate(ctx, endpoints)
	}
	return connectEtcd(endpoints)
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

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
