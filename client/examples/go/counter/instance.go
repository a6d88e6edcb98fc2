package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"strconv"
	"strings"
	"sync"
	"time"

	"quorate.invalid/quorate"
)

const (
	stepName     = "counter.step"
	leaderPath   = "/counter-leader"
	totalPath    = "/counter-total"
	requestsPath = "/counter-requests"
	reportsPath  = "/counter-reports"
	// capacity is the number of calls a second that counts as full load.
	capacity = 1000
	// linger is how long a stopping instance keeps rejecting the calls of callers that have not seen the hand-over.
	linger = time.Second
)

// serve runs an instance until ctx ends, its registration ends, or one of its tasks fails.
func serve(ctx context.Context, client *quorate.Client, id string) error {
	c := &counters{client: client}
	if err := c.prepare(ctx); err != nil {
		return err
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}
	defer listener.Close()
	instance := quorate.NewInstance(id, "127.0.0.1", listener.Addr().(*net.TCPAddr).Port)
	c.registration, err = client.Register(ctx, "counter", instance, quorate.WithShards(shardCount, c.holdShard))
	if err != nil {
		return err
	}

	server := newServer(c)
	running, fail := context.WithCancelCause(c.registration.Context())
	var tasks sync.WaitGroup
	defer tasks.Wait()
	tasks.Go(func() { fail(server.Serve(listener)) })
	tasks.Go(func() { fail(c.followStep(running)) })
	tasks.Go(func() { fail(c.reportLoad(running)) })
	tasks.Go(func() { fail(c.work(running)) })
	tasks.Go(func() { fail(client.Lead(running, leaderPath, []byte(id), c.publishTotal)) })
	select {
	case <-ctx.Done():
	case <-running.Done():
		err = context.Cause(running)
	}

	draining, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	err = errors.Join(err, c.registration.Drain(draining))
	time.Sleep(linger)
	server.GracefulStop()
	return errors.Join(err, c.registration.Close())
}

// prepare creates the service's nodes, and reads the step before the first call needs it.
func (c *counters) prepare(ctx context.Context) error {
	for _, path := range []string{root, totalPath, reportsPath} {
		if _, err := c.client.Create(ctx, path, nil); err != nil && !errors.Is(err, quorate.ErrNodeExists) {
			return err
		}
	}
	value, err := c.client.ConfigValue(ctx, stepName)
	if err != nil && !errors.Is(err, quorate.ErrNoNode) {
		return err
	}
	c.step.Store(1)
	c.setStep(value)
	return nil
}

func (c *counters) followStep(ctx context.Context) error {
	for value, err := range c.client.WatchConfigValue(ctx, stepName) {
		if err != nil {
			return err
		}
		c.setStep(value)
	}
	return nil
}

func (c *counters) setStep(value quorate.ConfigValue) {
	step, err := strconv.ParseUint(strings.TrimSpace(string(value.Data)), 10, 32)
	switch {
	case value.Revision == 0:
		c.step.Store(1)
	case err != nil || step == 0:
		// A typing mistake must not stop all instances at once.
		log.Printf("ignoring %s: %q is not a positive number", stepName, value.Data)
	default:
		c.step.Store(step)
	}
}

func (c *counters) reportLoad(ctx context.Context) error {
	return everySecond(ctx, func() error {
		return c.registration.ReportLoad(ctx, int(c.calls.Swap(0))*1000/capacity)
	})
}

// publishTotal runs on the leader. Its context ends when the leadership does.
func (c *counters) publishTotal(ctx context.Context, leadership *quorate.Lock) error {
	cache, err := c.client.Cache(ctx, root)
	if err != nil {
		return err
	}
	defer cache.Close()
	return everySecond(ctx, func() error {
		var total uint64
		for _, node := range cache.Snapshot() {
			if value, err := strconv.ParseUint(string(node.Data), 10, 64); err == nil {
				total += value
			}
		}
		write := quorate.OpSet(totalPath, strconv.AppendUint(nil, total, 10), quorate.AnyVersion)
		_, err := c.client.Txn(ctx, leadership.Guard(), write)
		return err
	})
}

// work writes one report for each request. If this instance fails in between, another one gets the request.
func (c *counters) work(ctx context.Context) error {
	requests := c.client.Queue(requestsPath)
	for {
		request, err := requests.Receive(ctx)
		if err != nil {
			return err
		}
		if err := errors.Join(c.report(request), request.Release()); err != nil {
			log.Print(err)
		}
	}
}

func (c *counters) report(request *quorate.Delivery) error {
	total, err := c.client.Get(request.Context(), totalPath)
	if err != nil {
		return err
	}
	text := fmt.Appendf(nil, "%s %s", request.Data(), total.Data)
	report := quorate.OpCreate(reportsPath+"/", text, quorate.Sequential())
	_, err = c.client.Txn(request.Context(), quorate.OpAck(request), report)
	return err
}

// everySecond repeats work until ctx ends. It only logs a failure, because the next round makes up for it.
func everySecond(ctx context.Context, work func() error) error {
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case <-time.After(time.Second):
			if err := work(); err != nil && ctx.Err() == nil {
				log.Print(err)
			}
		}
	}
}
