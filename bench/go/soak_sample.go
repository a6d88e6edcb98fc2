package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"

	pb "quorate.invalid/quorate/quoratepb"
)

// sample is the result of one cycle of the soak test.
type sample struct {
	Minute     float64                   `json:"minute"`
	Operations int64                     `json:"operations"`
	Failures   int64                     `json:"failures"`
	Members    [memberCount]memberSample `json:"members"`
	// ReferenceCPU is the CPU time of a whole new cluster for each operation.
	ReferenceCPU float64 `json:"reference_cpu_us"`
	// Counts helps to explain a rise.
	Counts *pb.StateCounts `json:"counts"`
}

type memberSample struct {
	MemoryMiB    float64 `json:"memory_mib"`
	Descriptors  float64 `json:"descriptors"`
	Threads      float64 `json:"threads"`
	DiskMiB      float64 `json:"disk_mib"`
	MetricSeries float64 `json:"metric_series"`
	// CPU is the member's CPU time for each operation of the cluster.
	CPU float64 `json:"cpu_us"`
}

func (s sample) relativeCPU() float64 {
	var total float64
	for _, m := range s.Members {
		total += m.CPU
	}
	return total / s.ReferenceCPU
}

func (s sample) String() string {
	return fmt.Sprintf("minute %.1f: %.1f, %.1f and %.1f MiB; %d nodes; %.2f times the CPU time of a new cluster",
		s.Minute, s.Members[0].MemoryMiB, s.Members[1].MemoryMiB, s.Members[2].MemoryMiB, s.Counts.GetZnodes(),
		s.relativeCPU())
}

// inspect counts a member's descriptors, threads, metric series and bytes on disk.
func (s *memberSample) inspect(ctx context.Context, m member, pid int) error {
	descriptors, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", pid))
	if err != nil {
		return err
	}
	s.Descriptors = float64(len(descriptors))
	threads, err := os.ReadDir(fmt.Sprintf("/proc/%d/task", pid))
	if err != nil {
		return err
	}
	s.Threads = float64(len(threads))
	metrics, err := callHTTP(ctx, http.DefaultClient, "GET", "http://"+m.extra.address()+"/metrics", nil)
	if err != nil {
		return err
	}
	for line := range bytes.Lines(metrics) {
		if line[0] != '#' {
			s.MetricSeries++
		}
	}
	return filepath.Walk(m.dir, func(_ string, file fs.FileInfo, err error) error {
		// The member deletes files meanwhile.
		if errors.Is(err, fs.ErrNotExist) {
			return nil
		}
		if err == nil {
			s.DiskMiB += float64(file.Size()) / (1 << 20)
		}
		return err
	})
}
