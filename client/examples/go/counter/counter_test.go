package main

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"

	"quorate.invalid/quorate"
	"quorate.invalid/quorate/quoratetest"
)

func TestRollingDeployLosesNoIncrement(t *testing.T) {
	s := newService(t)
	_, stopOld := s.start("old")
	deployed := make(chan struct{})
	s.start("new")
	go func() {
		stopOld()
		close(deployed)
	}()
	for round, isLast := uint64(1), false; !isLast; round++ {
		select {
		case <-deployed:
			isLast = true
		default:
		}
		for key := range 8 {
			if value := s.increment(fmt.Sprint(key)); value != round {
				t.Fatalf("counter %d is %d after %d increments", key, value, round)
			}
		}
	}
}

func TestInstanceFollowsTheStepAndReportsItsLoad(t *testing.T) {
	s := newService(t)
	s.start("a")
	if _, err := s.client.SetConfigValue(t.Context(), stepName, []byte("10")); err != nil {
		t.Fatal(err)
	}
	s.await("the step applies", func() bool { return s.increment("key")+10 == s.increment("key") })
	s.await("a load is reported", func() bool {
		s.increment("key")
		instances, _ := s.client.Instances(t.Context(), "counter")
		return len(instances) == 1 && instances[0].GetLoad() > 0
	})
}

func TestInstanceServesAndLeadsAgainAfterAnOutage(t *testing.T) {
	s := newService(t)
	client, _ := s.start("a")
	s.increment("key")
	s.awaitTotal("1")
	// Another holder could write this during the outage, so the cached value must not survive.
	if _, err := s.client.Put(t.Context(), root+"/key", []byte("5")); err != nil {
		t.Fatal(err)
	}
	s.cluster.Expire(client)
	s.await("a call succeeds", func() bool {
		_, err := increment(t.Context(), s.conn, "key")
		return err == nil
	})
	s.awaitTotal("6")
}

type service struct {
	*testing.T
	cluster *quoratetest.Server
	client  *quorate.Client
	conn    *grpc.ClientConn
}

func newService(t *testing.T) *service {
	t.Parallel()
	cluster := quoratetest.Start(t)
	client := cluster.Client()
	conn, err := dial(client)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &service{t, cluster, client, conn}
}

// start runs an instance, and waits until it holds a shard.
func (s *service) start(id string) (client *quorate.Client, stop func()) {
	client = s.cluster.Client()
	ctx, cancel := context.WithCancel(s.Context())
	var running sync.WaitGroup
	running.Go(func() {
		if err := serve(ctx, client, id); err != nil {
			s.Error(err)
		}
	})
	stop = func() {
		cancel()
		running.Wait()
	}
	s.Cleanup(stop)
	s.await(id+" holds a shard", func() bool {
		owner, _ := s.client.Owner(s.Context(), "counter", time.Now().String())
		return owner.ID == id
	})
	return client, stop
}

func (s *service) increment(key string) uint64 {
	s.Helper()
	value, err := increment(s.Context(), s.conn, key)
	if err != nil {
		s.Fatal(err)
	}
	return value
}

func (s *service) awaitTotal(total string) {
	s.Helper()
	s.await("the total is "+total, func() bool {
		node, _ := s.client.Get(s.Context(), totalPath)
		return string(node.Data) == total
	})
}

func (s *service) await(what string, condition func() bool) {
	s.Helper()
	for deadline := time.Now().Add(time.Minute); !condition(); time.Sleep(50 * time.Millisecond) {
		if time.Now().After(deadline) {
			s.Fatal("timed out waiting until", what)
		}
	}
}
