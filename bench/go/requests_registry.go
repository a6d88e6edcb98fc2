package main

import (
	"context"
	"errors"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

// registryRequests use the registry, the ring and the operators' calls over gRPC.
var registryRequests = []request{
	{"registry/register-deregister", func(ctx context.Context, u *user) error {
		instance := newInstance()
		return errors.Join(u.register(ctx, u.service, instance), u.deregister(ctx, u.service, instance))
	}},
	{"registry/rare-change", func(ctx context.Context, u *user) error {
		// Rapid changes share their background work, which hides its cost.
		instance := newInstance()
		instance.Checks = ttlCheck()
		err := u.register(ctx, u.service, instance)
		sleep(ctx, 50*time.Millisecond)
		return errors.Join(err, u.deregister(ctx, u.service, instance))
	}},
	{"registry/new-service", func(ctx context.Context, u *user) error {
		service := newName()
		instance := newInstance()
		return errors.Join(u.register(ctx, service, instance), u.deregister(ctx, service, instance))
	}},
	{"registry/discover", func(ctx context.Context, u *user) error {
		return errorOf(u.registry.Discover(ctx, &pb.DiscoverRequest{Service: u.service}))
	}},
	{"registry/check-results", func(ctx context.Context, u *user) error {
		return errorOf(u.registry.Discover(ctx, &pb.DiscoverRequest{Service: u.service, WithCheckResults: true}))
	}},
	{"registry/list", func(ctx context.Context, u *user) error {
		return errorOf(u.registry.ListServices(ctx, &pb.ListServicesRequest{}))
	}},
	{"registry/list-namespace", func(ctx context.Context, u *user) error {
		return errorOf(u.registry.ListServices(ctx, &pb.ListServicesRequest{Namespace: "empty"}))
	}},
	{"registry/drain-undo", func(ctx context.Context, u *user) error {
		set := func(mode pb.Mode) error {
			request := &pb.SetModeRequest{Service: u.service, InstanceId: instanceID(0), Mode: mode}
			return errorOf(u.registry.SetMode(ctx, request))
		}
		return errors.Join(set(pb.Mode_MODE_DRAINING), set(pb.Mode_MODE_SERVING))
	}},
	{"registry/report-check", func(ctx context.Context, u *user) error {
		request := &pb.ReportCheckRequest{Service: u.service, InstanceId: instanceID(0)}
		return errorOf(u.registry.ReportCheck(ctx, request))
	}},
	{"registry/report-demand", func(ctx context.Context, u *user) error {
		request := &pb.ReportDemandRequest{Service: u.service, Caller: "gateway", Waiting: 1}
		return errorOf(u.registry.ReportDemand(ctx, request))
	}},
	{"registry/report-load", reportLoad},
	{"registry/set-policy", func(ctx context.Context, u *user) error {
		policy := &pb.Policy{TimeoutMs: uint32(1000 + lastNumber.Add(1)%1000)}
		return errorOf(u.registry.SetPolicy(ctx, &pb.SetPolicyRequest{Service: u.service, Policy: policy}))
	}},
	{"ring/get", func(ctx context.Context, u *user) error {
		return errorOf(u.ring.GetRing(ctx, &pb.GetRingRequest{Service: u.service}))
	}},
	{"ring/locate", func(ctx context.Context, u *user) error {
		return errorOf(u.ring.Locate(ctx, &pb.LocateRequest{Service: u.service, Key: smallValue}))
	}},
	{"admin/status", func(ctx context.Context, u *user) error {
		return errorOf(u.admin.Status(ctx, &pb.StatusRequest{}))
	}},
	{"admin/health", func(ctx context.Context, u *user) error {
		return errorOf(u.admin.Health(ctx, &pb.HealthRequest{}))
	}},
	{"admin/sessions", func(ctx context.Context, u *user) error {
		return errorOf(u.admin.ListSessions(ctx, &pb.ListSessionsRequest{}))
	}},
	{"admin/locks", func(ctx context.Context, u *user) error {
		return errorOf(u.admin.ListLocks(ctx, &pb.ListLocksRequest{Path: u.path}))
	}},
}
