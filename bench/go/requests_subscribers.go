package main

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"sync/atomic"

	pb "quorate.invalid/quorate/quoratepb"
)

// loadedInstances is so many that each rarely reports twice in the 5 s for which a member would delay it.
const loadedInstances = 50

// registryProtocols are the protocols that follow a service of the registry.
var registryProtocols = []string{"library", "watch", "ring", "xds", "consul"}

// subscriberRequests returns two requests for each protocol: a new subscriber, and a change that reaches an existing one.
func subscriberRequests() []request {
	var requests []request
	for _, protocol := range registryProtocols {
		follow := func(ctx context.Context, u *user) error {
			return u.follow(ctx, protocol, u.service).awaitFirst(ctx)
		}
		update := func(ctx context.Context, u *user) error {
			service := u.followed[protocol]
			instance := newInstance()
			err := u.register(ctx, service.name, instance)
			if err == nil {
				err = service.awaitText(ctx, instance.Address)
			}
			return errors.Join(err, u.deregister(ctx, service.name, instance))
		}
		requests = append(requests, request{protocol + "/follow", follow}, request{protocol + "/update", update})
	}
	return requests
}

// reportLoad reports an instance's load, and waits until a subscriber has it.
func reportLoad(ctx context.Context, u *user) error {
	u.loadReports++
	// The load differs widely from the instance's previous one.
	load := uint32(100 + u.loadReports/loadedInstances%2*800)
	report := &pb.InstanceReport{InstanceId: instanceID(u.loadReports % loadedInstances), Load: &load}
	u.loaded.latest.Store(nil)
	_, err := u.registry.Report(ctx, &pb.ReportRequest{Service: u.loaded.name, Reports: []*pb.InstanceReport{report}})
	if err != nil {
		return err
	}
	return u.loaded.awaitText(ctx, report.InstanceId)
}

// followedService has the latest update that a subscriber has received.
type followedService struct {
	name    string
	latest  atomic.Pointer[[]byte]
	changed chan struct{}
}

func (u *user) createSubscribers(ctx context.Context) error {
	create := func(protocol string, size int) (*followedService, error) {
		name := newName()
		err := concurrently(ctx, size, func(n int) error { return u.register(ctx, name, quorateInstance(n)) })
		if err != nil {
			return nil, err
		}
		service := u.follow(ctx, protocol, name)
		return service, service.awaitFirst(ctx)
	}
	var err error
	u.followed = map[string]*followedService{}
	for _, protocol := range registryProtocols {
		if u.followed[protocol], err = create(protocol, steadyInstances); err != nil {
			return err
		}
	}
	u.loaded, err = create("watch", loadedInstances)
	return err
}

// follow follows a service on a new connection, until ctx ends.
func (u *user) follow(ctx context.Context, protocol, name string) *followedService {
	service := &followedService{name: name, changed: make(chan struct{}, 1)}
	s := &subscriber{dialer: u.dialer, member: u.member, service: name, isSampled: true, record: service.record}
	go retry(ctx, func() error { return s.follow(ctx, protocol) })
	return service
}

func (s *followedService) record(update []byte) {
	s.latest.Store(new(slices.Clone(update)))
	select {
	case s.changed <- struct{}{}:
	default:
	}
}

func (s *followedService) awaitFirst(ctx context.Context) error { return s.awaitText(ctx, "") }

// awaitText waits until the latest update contains the text.
func (s *followedService) awaitText(ctx context.Context, text string) error {
	for {
		if update := s.latest.Load(); update != nil && bytes.Contains(*update, []byte(text)) {
			return nil
		}
		if err := await(ctx, s.changed); err != nil {
			return err
		}
	}
}
