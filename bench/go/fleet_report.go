package main

import (
	"context"
	"fmt"
	"os"
	"time"
)

const fleetHeader = "phase     seconds  elections  updates  cores of: voters  observers  clients  MiB of each member"

// fleetReport is the content of the JSON file.
type fleetReport struct {
	Options fleetOptions `json:"options"`
	Phases  []fleetPhase `json:"phases"`
	// Registration is how long the deploy's registrations took.
	Registration *latencies `json:"registration"`
	// FirstWrite is the time from killing the leader to the next write.
	FirstWrite float64 `json:"first_write_ms"`
	// Kept counts the instances that have the same lease after the failover.
	Kept int `json:"kept"`
	// Lapsed counts those whose client could not confirm that for a while, in checks a second apart.
	Lapsed int `json:"lapsed"`
}

func (r fleetReport) String() string {
	const format = "deploy: a registration took %.0f ms (p50) and %.0f ms (p99)\n" +
		"failover: the first write took %.0f ms; %d of %d registrations were kept, and %d were unconfirmed for a while"
	return fmt.Sprintf(format,
		r.Registration.P50, r.Registration.P99, r.FirstWrite, r.Kept, r.Options.Instances, r.Lapsed)
}

type fleetPhase struct {
	Name          string  `json:"name"`
	Seconds       float64 `json:"seconds"`
	Elections     uint64  `json:"elections"`
	Updates       int64   `json:"updates"`
	VoterCores    float64 `json:"voter_cores"`
	ObserverCores float64 `json:"observer_cores"`
	ClientCores   float64 `json:"client_cores"`
	// The lists are in the order of the members' ids.
	MemberCores []float64 `json:"member_cores"`
	MemberMiB   []float64 `json:"member_mib"`
}

func (f *fleet) measure(ctx context.Context, name string, work func(context.Context) error) error {
	start := time.Now()
	updates := f.updates.Load()
	before := map[int]time.Duration{os.Getpid(): f.cpuTime(os.Getpid())}
	for _, pid := range f.cluster.pids {
		before[pid] = f.cpuTime(pid)
	}
	if err := work(ctx); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	p := fleetPhase{Name: name, Seconds: time.Since(start).Seconds(), Updates: f.updates.Load() - updates}
	cores := func(pid int) float64 { return (f.cpuTime(pid) - before[pid]).Seconds() / p.Seconds }
	p.ClientCores = cores(os.Getpid())
	for i, pid := range f.cluster.pids {
		p.MemberCores = append(p.MemberCores, cores(pid))
		p.MemberMiB = append(p.MemberMiB, f.memoryMiB("RssAnon:", pid))
		if f.cluster.members[i].id <= memberCount {
			p.VoterCores += p.MemberCores[i]
		} else {
			p.ObserverCores += p.MemberCores[i]
		}
	}
	term := f.term(ctx)
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	p.Elections = term - f.lastTerm
	f.lastTerm = term
	f.report.Phases = append(f.report.Phases, p)
	fmt.Printf("%-9s %7.0f %10d %8d %17.2f %10.2f %8.2f  %.0f\n",
		name, p.Seconds, p.Elections, p.Updates, p.VoterCores, p.ObserverCores, p.ClientCores, p.MemberMiB)
	return nil
}
