package main

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"net/http"
	"sync"
	"sync/atomic"
	"time"
)

// consulStore calls Consul's API with net/http, as Consul's own client does, at the members in turn.
type consulStore struct {
	client    *http.Client
	endpoints []string
	calls     atomic.Int64
	watchers  int
	// notified counts the blocking queries that have yet to return a change.
	notified sync.WaitGroup
}

func newConsulStore(endpoints []string) *consulStore {
	transport := &http.Transport{MaxIdleConnsPerHost: 4096}
	return &consulStore{client: &http.Client{Transport: transport}, endpoints: endpoints}
}

func (s *consulStore) callAt(ctx context.Context, n int, method, path string, content any) (*httpResponse, error) {
	return callHTTP(ctx, s.client, method, consulURL(member{consul: s.endpoints[n%len(s.endpoints)]})+path, content)
}

func (s *consulStore) call(ctx context.Context, method, path string, content any) (*httpResponse, error) {
	return s.callAt(ctx, int(s.calls.Add(1)), method, path, content)
}

func (s *consulStore) create(ctx context.Context, path string) error { return s.set(ctx, path) }

func (s *consulStore) set(ctx context.Context, path string) error {
	return errorOf(s.call(ctx, "PUT", "kv"+path, value))
}

// get uses the default mode, in which Consul relies on its leader's lease.
func (s *consulStore) get(ctx context.Context, path string) error {
	return errorOf(s.call(ctx, "GET", "kv"+path, nil))
}

func (s *consulStore) listHealthy(ctx context.Context, _ string) error {
	return errorOf(s.call(ctx, "GET", "health/service/"+serviceName+"?passing", nil))
}

// notify changes the watched key, and waits until every blocking query has returned. It needs a single caller.
func (s *consulStore) notify(ctx context.Context, _ string) error {
	s.notified.Add(s.watchers)
	// Consul wakes no query for a write of the same value.
	if _, err := s.call(ctx, "PUT", "kv/watched", fmt.Append(nil, time.Now().UnixNano())); err != nil {
		return err
	}
	s.notified.Wait()
	return nil
}

// registerInstances takes COUNT, and returns once the service has that many.
func (p *program) registerInstances(ctx context.Context, a arguments) (figures, error) {
	s := newConsulStore(p.endpoints)
	err := concurrently(ctx, a.number(0), func(n int) error {
		instance := object{"Name": serviceName, "ID": instanceID(n), "Address": instanceAddress(n), "Port": servicePort}
		return errorOf(s.callAt(ctx, n, "PUT", "agent/service/register", instance))
	})
	// Consul's agents pass their registrations on in the background.
	for err == nil {
		var listed *httpResponse
		listed, err = s.call(ctx, "GET", "catalog/service/"+serviceName, nil)
		if err == nil && bytes.Count(listed.body, []byte(`"ServiceID"`)) >= a.number(0) {
			break
		}
		sleep(ctx, pollInterval)
	}
	return nil, err
}

// startBlockingQueries takes COUNT, and has that many further clients follow the key that notify changes.
func (p *program) startBlockingQueries(ctx context.Context, a arguments) (figures, error) {
	s := p.store.(*consulStore)
	if err := s.notify(ctx, ""); err != nil {
		return nil, err
	}
	current, err := s.call(ctx, "GET", "kv/watched", nil)
	if err != nil {
		return nil, err
	}
	for n := range a.number(0) {
		s.watchers++
		go func() { log.Fatal(s.follow(ctx, n, current.header.Get("X-Consul-Index"))) }()
	}
	return nil, nil
}

func (s *consulStore) follow(ctx context.Context, n int, index string) error {
	for {
		response, err := s.callAt(ctx, n, "GET", "kv/watched?index="+index, nil)
		if err != nil {
			return err
		}
		if next := response.header.Get("X-Consul-Index"); next != index {
			index = next
			s.notified.Done()
		}
	}
}
