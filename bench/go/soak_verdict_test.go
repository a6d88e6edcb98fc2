package main

import (
	"encoding/xml"
	"strings"
	"testing"
)

// life returns the samples of a level run, as changed by a function of the run's progress from 0 to 1.
func life(change func(s *sample, progress float64)) []sample {
	samples := make([]sample, 90)
	for n := range samples {
		s := sample{Minute: float64(n+1) / 2, Operations: 1000, ReferenceCPU: 3000}
		for i := range s.Members {
			s.Members[i] = memberSample{
				MemoryMiB: 100, Descriptors: 60, Threads: 18, DiskMiB: 100, MetricSeries: 300, CPU: 1000,
			}
		}
		// Each member leads in turn.
		s.Members[n%memberCount].MemoryMiB += 8
		change(&s, float64(n)/float64(len(samples)))
		samples[n] = s
	}
	return samples
}

func TestOnlyALastingRiseFailsTheSoakTest(t *testing.T) {
	cases := []struct {
		name, failure string
		change        func(s *sample, p float64)
	}{
		{"level", "", func(*sample, float64) {}},
		{"a buffer that fills early", "", func(s *sample, p float64) { s.Members[0].MemoryMiB += 100 * min(p, 0.45) }},
		{"a rise of 4 %", "", func(s *sample, p float64) { s.Members[1].MemoryMiB += 8 * p }},
		{"a late spike", "", func(s *sample, p float64) { s.Members[0].MemoryMiB += 5000 * max(p-0.97, 0) }},
		{"a machine that slows down", "", func(s *sample, p float64) {
			s.Members[0].CPU += 3000 * p
			s.ReferenceCPU += 3000 * p
		}},
		{"a rise of 6 %", "memory, MiB (member 2)", func(s *sample, p float64) { s.Members[1].MemoryMiB += 14 * p }},
		{"descriptors", "descriptors (member 3)", func(s *sample, p float64) { s.Members[2].Descriptors += 10 * p }},
		{"threads", "threads", func(s *sample, p float64) { s.Members[0].Threads += 6 * p }},
		{"disk", "disk", func(s *sample, p float64) { s.Members[0].DiskMiB += 200 * p }},
		{"series", "metric series", func(s *sample, p float64) { s.Members[0].MetricSeries += 40 * p }},
		{"work", "CPU time", func(s *sample, p float64) { s.Members[0].CPU += 400 * p }},
		{"failed operations", "operations failed", func(s *sample, _ float64) { s.Failures = 20 }},
	}
	for _, c := range cases {
		samples := life(c.change)
		err := soakVerdict(samples, findTrends(samples))
		if (err == nil) != (c.failure == "") || err != nil && !strings.Contains(err.Error(), c.failure) {
			t.Errorf("%s: got %v, want %q", c.name, err, c.failure)
		}
	}
}

func TestThePlotHasAChartForEachResource(t *testing.T) {
	var svg struct {
		Charts []struct {
			Lines []struct{} `xml:"polyline"`
		} `xml:"g"`
	}
	if err := xml.Unmarshal(plot(life(func(*sample, float64) {})), &svg); err != nil {
		t.Fatal(err)
	}
	if len(svg.Charts) != len(resources) || len(svg.Charts[0].Lines) != memberCount {
		t.Errorf("got %+v", svg)
	}
}
