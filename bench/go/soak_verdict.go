package main

import (
	"errors"
	"fmt"
)

const (
	// riseLimit is the share by which a resource may rise in the last half of a run.
	riseLimit = 0.05
	// failureLimit allows for the changes of leader. A run with more failures has not done its work.
	failureLimit = 0.01
)

// resource is something that the soak test plots.
type resource struct {
	name string
	// values returns a value for each member, or one for the cluster.
	values func(sample) []float64
	// step is a rise that passes whatever its share, because the resource comes and goes in such amounts.
	step          float64
	isOnlyPlotted bool
}

var resources = []resource{
	{name: "memory, MiB", values: ofMembers(func(m memberSample) float64 { return m.MemoryMiB })},
	{name: "descriptors", values: ofMembers(func(m memberSample) float64 { return m.Descriptors }), step: 3},
	{name: "threads", values: ofMembers(func(m memberSample) float64 { return m.Threads }), step: 2},
	// A member lets this much garbage collect before it compacts its checkpoint.
	{name: "disk, MiB", values: ofMembers(func(m memberSample) float64 { return m.DiskMiB }), step: 64},
	{name: "metric series", values: ofMembers(func(m memberSample) float64 { return m.MetricSeries })},
	// This depends on the member's role, and on the machine's other work.
	{name: "CPU time per operation, µs", values: ofMembers(func(m memberSample) float64 { return m.CPU }),
		isOnlyPlotted: true},
	{name: "CPU time, relative to a new cluster", values: func(s sample) []float64 {
		return []float64{s.relativeCPU()}
	}},
}

func ofMembers(value func(memberSample) float64) func(sample) []float64 {
	return func(s sample) (values []float64) {
		for _, m := range s.Members {
			values = append(values, value(m))
		}
		return values
	}
}

// lines returns the resource's values over time, for each member or for the cluster.
func (r resource) lines(samples []sample) [][]float64 {
	lines := make([][]float64, len(r.values(samples[0])))
	for _, s := range samples {
		for i, value := range r.values(s) {
			lines[i] = append(lines[i], value)
		}
	}
	return lines
}

// trend describes a resource in the last half of a run.
type trend struct {
	Name     string  `json:"name"`
	Median   float64 `json:"median"`
	Rise     float64 `json:"rise"`
	IsRising bool    `json:"is_rising"`
}

func (t trend) String() string {
	return fmt.Sprintf("%-40s %9.2f %+7.1f %%", t.Name, t.Median, 100*t.Rise/t.Median)
}

func findTrends(samples []sample) []trend {
	var trends []trend
	for _, r := range resources {
		if r.isOnlyPlotted {
			continue
		}
		lines := r.lines(samples[len(samples)/2:])
		for i, values := range lines {
			t := trend{Name: r.name, Median: median(values), Rise: slope(values) * float64(len(values))}
			if len(lines) > 1 {
				t.Name += fmt.Sprintf(" (member %d)", i+1)
			}
			t.IsRising = t.Rise > max(riseLimit*t.Median, r.step)
			trends = append(trends, t)
		}
	}
	return trends
}

// slope is the Theil-Sen estimate: the median slope of all pairs of values. A few spikes do not change it.
func slope(values []float64) float64 {
	var slopes []float64
	for later := range values {
		for earlier := range later {
			slopes = append(slopes, (values[later]-values[earlier])/float64(later-earlier))
		}
	}
	return median(slopes)
}

func soakVerdict(samples []sample, trends []trend) (err error) {
	var operations, failures int64
	for _, s := range samples {
		operations += s.Operations
		failures += s.Failures
	}
	if float64(failures) > failureLimit*float64(operations) {
		err = fmt.Errorf("%d of %d operations failed", failures, operations)
	}
	for _, t := range trends {
		if t.IsRising {
			err = errors.Join(err, fmt.Errorf("keeps rising: %s", t.Name))
		}
	}
	return err
}
