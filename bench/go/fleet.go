package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate"
	pb "quorate.invalid/quorate/quoratepb"
)

// fleetOptions holds the flags of the subcommand fleet.
type fleetOptions struct {
	Instances int `json:"instances"`
	Services  int `json:"services"`
	Clients   int `json:"clients"`
	Follows   int `json:"follows"`
	Observers int `json:"observers"`
	TTL       int `json:"ttl_seconds"`
	Rate      int `json:"rate"`
	Seconds   int `json:"seconds"`
}

// fleet is many instances that the Go library keeps registered.
type fleet struct {
	*testbed
	options       fleetOptions
	clients       []*quorate.Client
	registrations []*quorate.Registration
	updates       atomic.Int64
	lastTerm      uint64
	report        fleetReport
}

// fleetCommand measures a fleet at rest, in a deploy, and after its cluster's leader is killed. It fails if a
// registration is lost.
func fleetCommand(ctx context.Context) error {
	var o fleetOptions
	flag.IntVar(&o.Instances, "instances", 20_000, "registered instances")
	flag.IntVar(&o.Services, "services", 1000, "services")
	flag.IntVar(&o.Clients, "clients", 1000, "clients that share the instances, each with its own connection")
	flag.IntVar(&o.Follows, "follows", 3, "services that each client follows")
	flag.IntVar(&o.Observers, "observers", 0, "observers, which then serve all clients")
	flag.IntVar(&o.TTL, "ttl", 10, "the clients' TTL in seconds, from 4 to 40")
	flag.IntVar(&o.Rate, "rate", 20, "instances that the deploy replaces each second")
	flag.IntVar(&o.Seconds, "seconds", 18, "seconds to measure at rest, and in the deploy")
	timeout := flag.Duration("timeout", 10*time.Minute, "time after which the run fails")
	output := flag.String("output", resultPath("fleet.json"), "JSON `file`")
	flag.Parse()
	if flag.NArg() != 1 {
		return errors.New("usage: fleet [FLAG...] QUORATED")
	}
	if err := o.validate(); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, *timeout, errors.New("the run has exceeded -timeout"))
	defer cancel()
	f := &fleet{testbed: &testbed{product: quorateProduct{program: flag.Arg(0)}}, options: o}
	f.report.Options = o
	// The clients end with the process. Closing them would cost as much as registering the fleet.
	err := f.use(ctx, f.run)
	return errors.Join(err, saveJSON(*output, f.report))
}

func (o fleetOptions) validate() error {
	if min(o.Services, o.Clients, o.Rate, o.Seconds) < 1 || min(o.Follows, o.Observers) < 0 {
		return errors.New("counts and times must be positive; only -follows and -observers may be 0")
	}
	if least := max(o.Services, o.Clients, o.Rate*o.Seconds); o.Instances < least {
		return fmt.Errorf("-instances must be at least %d, for the services, clients and replacements", least)
	}
	if o.TTL < 4 || o.TTL > 40 {
		return errors.New("-ttl must be from 4 to 40")
	}
	return checkDescriptors(o.Clients)
}

func (f *fleet) run(ctx context.Context) error {
	if err := errors.Join(f.addObservers(ctx), f.age(ctx, history{})); err != nil {
		return err
	}
	rest := func(ctx context.Context) error {
		sleep(ctx, time.Duration(f.options.Seconds)*time.Second)
		return nil
	}
	phases := []struct {
		name string
		work func(context.Context) error
	}{{"empty", rest}, {"register", f.start}, {"rest", rest}, {"deploy", f.deploy}}
	f.lastTerm = f.term(ctx)
	fmt.Println(fleetHeader)
	for _, p := range phases {
		if err := f.measure(ctx, p.name, p.work); err != nil {
			return err
		}
	}
	return f.killLeader(ctx)
}

func (f *fleet) addObservers(ctx context.Context) error {
	if err := f.cluster.add(ctx, f.product, f.options.Observers); err != nil {
		return err
	}
	conn, err := dialGRPC(ctx, f.cluster.members[0])
	if err != nil {
		return err
	}
	for _, m := range f.cluster.members[memberCount:] {
		request := &pb.AddLearnerRequest{
			Id: uint64(m.id), PeerAddress: m.peer.address(), ClientAddress: m.grpc.address(),
		}
		f.retry(ctx, func() error { return errorOf(pb.NewClusterClient(conn).AddLearner(ctx, request)) })
	}
	f.term(ctx)
	return context.Cause(ctx)
}

// start connects the clients, registers the instances, and follows the services.
func (f *fleet) start(ctx context.Context) error {
	members := f.cluster.members
	if f.options.Observers > 0 {
		members = members[memberCount:]
	}
	countUpdates := observeRoutes(func(proto.Message) { f.updates.Add(1) })
	config := libraryConfig(members, countUpdates)
	config.TTL = time.Duration(f.options.TTL) * time.Second
	f.clients = make([]*quorate.Client, f.options.Clients)
	f.registrations = make([]*quorate.Registration, f.options.Instances)
	err := concurrently(ctx, len(f.clients), func(n int) (err error) {
		f.clients[n], err = quorate.New(ctx, config)
		for instance := n; instance < len(f.registrations) && err == nil; instance += len(f.clients) {
			err = f.register(ctx, instance)
		}
		return err
	})
	if err != nil {
		done := slices.DeleteFunc(f.registrations, func(r *quorate.Registration) bool { return r == nil })
		log.Printf("only %d instances have registered", len(done))
		return err
	}
	follows := min(f.options.Follows, f.options.Services)
	for n := range len(f.clients) * follows {
		followRoutes(f.clients[n/follows], otherService(n%f.options.Services))
		// All at once would measure a stampede.
		for int(f.updates.Load()) < n-callsInFlight && sleep(ctx, pollInterval) {
		}
	}
	sleep(ctx, quietPeriod)
	return nil
}

func (f *fleet) register(ctx context.Context, n int) (err error) {
	service := otherService(n % f.options.Services)
	f.registrations[n], err = f.clients[n%len(f.clients)].Register(ctx, service, newInstance())
	return err
}

// deploy replaces instances at a fixed rate, each of another service.
func (f *fleet) deploy(ctx context.Context) error {
	var replacements sync.WaitGroup
	times := make([]time.Duration, f.options.Rate*f.options.Seconds)
	due := time.Now()
	for n := range times {
		replacements.Go(func() {
			old := f.registrations[n]
			start := time.Now()
			err := f.register(ctx, n)
			times[n] = time.Since(start)
			if err := errors.Join(err, old.Close()); err != nil {
				f.fail(err)
			}
		})
		due = due.Add(time.Second / time.Duration(f.options.Rate))
		sleep(ctx, time.Until(due))
	}
	replacements.Wait()
	f.report.Registration = summarize(times)
	return nil
}

// killLeader compares the instances' sessions before and after, because the library hides a loss by registering again.
func (f *fleet) killLeader(ctx context.Context) error {
	before, err := f.listSessions(ctx)
	if err != nil {
		return err
	}
	if err := f.countExpiredLeases(ctx); err != nil {
		return err
	}
	leader := f.status(ctx, f.cluster.members[0]).GetLeaderId()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := f.cluster.kill(f.cluster.members[leader-1]); err != nil {
		return err
	}
	if err := f.measure(ctx, "failover", f.outlastSessions); err != nil {
		return err
	}
	after, err := f.listSessions(ctx)
	if err != nil {
		return err
	}
	for id, session := range before {
		if after[id] == session {
			f.report.Kept++
		}
	}
	fmt.Println(f.report)
	if f.report.Kept != f.options.Instances {
		return fmt.Errorf("only %d of %d registrations have lasted", f.report.Kept, f.options.Instances)
	}
	if expired := f.expired.Load(); expired > 0 {
		return fmt.Errorf("%d sessions had expired before the leader was killed", expired)
	}
	return nil
}

// outlastSessions waits for a new leader, and then until that would have ended any session that is not renewed.
func (f *fleet) outlastSessions(ctx context.Context) error {
	start := time.Now()
	f.retry(ctx, func() error {
		// Connecting makes a write. One that was forwarded to the dead leader would fail only after seconds.
		ctx, cancel := context.WithTimeout(ctx, 2*retryDelay)
		defer cancel()
		return errorOf(f.product.connect(ctx, f.cluster.members[0], ""))
	})
	f.report.FirstWrite = milliseconds(time.Since(start))
	valid := slices.Clone(f.registrations)
	for range f.options.TTL + 3 {
		valid = slices.DeleteFunc(valid, func(r *quorate.Registration) bool { return !r.Valid() })
		sleep(ctx, time.Second)
	}
	f.report.Lapsed = len(f.registrations) - len(valid)
	return nil
}

// listSessions returns the session id of each registered instance.
func (f *fleet) listSessions(ctx context.Context) (map[string]uint64, error) {
	var mu sync.Mutex
	sessions := map[string]uint64{}
	err := concurrently(ctx, f.options.Services, func(n int) error {
		instances, err := f.clients[n%len(f.clients)].Instances(ctx, otherService(n))
		mu.Lock()
		defer mu.Unlock()
		for _, instance := range instances {
			sessions[instance.Id] = instance.SessionId
		}
		return err
	})
	return sessions, err
}
