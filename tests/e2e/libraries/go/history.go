package main

import (
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"quorate.invalid/quorate"
)

// startCallers runs a caller for each of timeouts, and returns a function that stops them and waits for their calls.
func (d *driver) startCallers(parent string, registers int, timeouts []string) (stop func()) {
	running, cancel := context.WithCancel(context.Background())
	var callers sync.WaitGroup
	for caller, timeout := range timeouts {
		path := fmt.Sprint(parent, "/", caller%registers)
		callers.Go(func() { d.runCaller(running, caller, path, time.Duration(number(timeout))*time.Millisecond) })
	}
	return func() {
		cancel()
		callers.Wait()
	}
}

func (d *driver) runCaller(running context.Context, caller int, path string, timeout time.Duration) {
	var known int32
	for count := 0; running.Err() == nil; count++ {
		time.Sleep(rand.N(300 * time.Millisecond))
		kind := []string{"get", "set", "cas"}[rand.N(3)]
		value := fmt.Sprintf("%s-%d-%d", d.id, caller, count)
		ctx, cancel := context.WithTimeout(context.Background(), timeout)
		start := time.Now().UnixMicro()
		var stat *quorate.Stat
		var err error
		switch kind {
		case "get":
			var node quorate.Node
			if node, err = d.client.Get(ctx, path); err == nil {
				stat, value = node.Stat, string(node.Data)
			}
		case "set":
			stat, err = d.client.Set(ctx, path, []byte(value), quorate.AnyVersion)
		case "cas":
			stat, err = d.client.Set(ctx, path, []byte(value), known)
		}
		end := time.Now().UnixMicro()
		cancel()
		if err != nil {
			fmt.Println("called", caller, kind, path, value, known, start, end, kindOf(err))
			continue
		}
		fmt.Println("called", caller, kind, path, value, known, start, end, stat.Version)
		known = stat.Version
	}
}
