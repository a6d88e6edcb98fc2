package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// growthLimit is how many times as much a request may cost in an aged cluster, for a response of the same size.
	growthLimit = 2
	roundTime   = 300 * time.Millisecond
	// settleTime lets a round include the work that follows the last response.
	settleTime = 50 * time.Millisecond
	// Periodic work can spoil a few rounds, so a result near or above its limit gets more.
	roundsMin = 3
	roundsMax = 9

	comparisonHeader = "%-30s %10s %10s %7s %7s\n"
)

// meter measures the cost of a request in one cluster.
type meter struct {
	bed      *testbed
	received *atomic.Int64
	send     func() error
	// idleCores is the members' CPU time for each second without requests.
	idleCores float64
}

// cost is the members' CPU time for one request, less their idle cost, and the bytes that clients receive for it.
type cost struct {
	Microseconds float64 `json:"cpu_us"`
	Bytes        float64 `json:"bytes"`
}

// comparison has the medians of a request's rounds.
type comparison struct {
	Name     string  `json:"name"`
	Baseline cost    `json:"baseline"`
	Aged     cost    `json:"aged"`
	Ratio    float64 `json:"ratio"`
	Limit    float64 `json:"limit"`
	Error    string  `json:"error,omitempty"`
}

func newComparison(name string, baseline, aged cost, limit float64) comparison {
	// A small difference in size comes from pings and longer numbers.
	if size := aged.Bytes / max(baseline.Bytes, 1); size > 1.5 {
		limit *= size
	}
	ratio := aged.Microseconds / max(baseline.Microseconds, 1)
	return comparison{Name: name, Baseline: baseline, Aged: aged, Ratio: ratio, Limit: limit}
}

func (c comparison) passes() bool { return c.Error == "" && c.Ratio <= c.Limit }

func (c comparison) String() string {
	const format = "%-30s %10.0f %10.0f %7.2f %7.1f"
	line := fmt.Sprintf(format, c.Name, c.Baseline.Microseconds, c.Aged.Microseconds, c.Ratio, c.Limit)
	if !c.passes() {
		line += "  FAILED " + c.Error
	}
	return line
}

// compare measures both clusters at the same time, so that the machine's other work affects them alike.
func compare(ctx context.Context, name string, meters [2]*meter, limit float64) (result comparison) {
	var costs [2][]cost
	for round := 1; round <= roundsMax; round++ {
		var failures [2]error
		var both sync.WaitGroup
		for i, m := range meters {
			both.Go(func() {
				var c cost
				c, failures[i] = m.round(ctx)
				costs[i] = append(costs[i], c)
			})
		}
		both.Wait()
		if err := errors.Join(failures[:]...); err != nil {
			return comparison{Name: name, Error: err.Error()}
		}
		result = newComparison(name, medianCost(costs[0]), medianCost(costs[1]), limit)
		if round >= roundsMin && result.Ratio < 0.75*result.Limit {
			break
		}
	}
	return result
}

func (m *meter) round(ctx context.Context) (cost, error) {
	start := time.Now()
	cpuBefore := m.bed.membersCPU()
	bytesBefore := m.received.Load()
	var count float64
	for ; count < 2 || time.Since(start) < roundTime; count++ {
		sent := time.Now()
		if err := m.send(); err != nil {
			return cost{}, err
		}
		// The pause leaves the members time for background work, which they would otherwise combine.
		sleep(ctx, min(time.Since(sent), settleTime))
	}
	sleep(ctx, settleTime)
	net := (m.bed.membersCPU() - cpuBefore).Seconds() - m.idleCores*time.Since(start).Seconds()
	return cost{Microseconds: 1e6 * net / count, Bytes: float64(m.received.Load()-bytesBefore) / count}, nil
}

// measureIdle sets and prints the idle cost of both clusters.
func measureIdle(ctx context.Context, meters [2]*meter) {
	var both sync.WaitGroup
	for _, m := range meters {
		both.Go(func() {
			var cores []float64
			for range 2 * roundsMax {
				start := time.Now()
				before := m.bed.membersCPU()
				sleep(ctx, roundTime+settleTime)
				cores = append(cores, (m.bed.membersCPU()-before).Seconds()/time.Since(start).Seconds())
			}
			m.idleCores = median(cores)
		})
	}
	both.Wait()
	fmt.Printf("%-30s %10.0f %10.0f\n", "an idle second", 1e6*meters[0].idleCores, 1e6*meters[1].idleCores)
}

func medianCost(costs []cost) cost {
	var times, sizes []float64
	for _, c := range costs {
		times = append(times, c.Microseconds)
		sizes = append(sizes, c.Bytes)
	}
	return cost{Microseconds: median(times), Bytes: median(sizes)}
}

func median(values []float64) float64 {
	sorted := slices.Sorted(slices.Values(values))
	return (sorted[(len(sorted)-1)/2] + sorted[len(sorted)/2]) / 2
}
