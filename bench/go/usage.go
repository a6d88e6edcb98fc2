package main

import (
	"context"
	"fmt"
	"os"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// phaseGCPercent lets the benchmark's heap grow to five times its size during a phase.
const phaseGCPercent = 400

// usage is a reading of a run's counters.
type usage struct {
	time                    time.Time
	memberCPU, clientCPU    time.Duration
	bytes, updates, retries int64
}

// measure records one phase. The function work returns the usage at the phase's end, and may fill in its latencies.
func (r *run) measure(ctx context.Context, name string, work func(*phase) usage) error {
	return r.measureAfter(ctx, name, func() {}, work)
}

// measureAfter is like measure, but calls prepare just before the phase, so that no garbage collection comes between.
func (r *run) measureAfter(ctx context.Context, name string, prepare func(), work func(*phase) usage) error {
	// All followers share one heap, whose collection would stall them together, unlike in processes of their own.
	runtime.GC()
	defer debug.SetGCPercent(debug.SetGCPercent(phaseGCPercent))
	prepare()
	for _, pid := range r.cluster.pids {
		// This resets the process's peak resident memory.
		if err := os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", pid), []byte("5"), 0); err != nil {
			return err
		}
	}
	term := r.term(ctx)
	p := phase{Name: name}
	start := r.usage()
	end := work(&p)
	p.Seconds = end.time.Sub(start.time).Seconds()
	p.MemberCPU = milliseconds(end.memberCPU - start.memberCPU)
	p.ClientCPU = milliseconds(end.clientCPU - start.clientCPU)
	p.Bytes = end.bytes - start.bytes
	p.Updates = end.updates - start.updates
	p.Retries = end.retries - start.retries
	p.PeakMiB = r.memoryMiB("VmHWM:", r.cluster.pids...)
	p.Elections = r.term(ctx) - term
	if ctx.Err() == nil {
		r.result.Phases = append(r.result.Phases, p)
	}
	return context.Cause(ctx)
}

func (r *run) usage() usage {
	return usage{
		time:      time.Now(),
		memberCPU: r.membersCPU(),
		clientCPU: r.cpuTime(os.Getpid()),
		bytes:     r.bytes.Load(),
		updates:   r.updates.Load(),
		retries:   r.retries.Load(),
	}
}

func (t *testbed) membersCPU() time.Duration { return t.cpuTime(t.cluster.pids...) }

// cpuTime adds up the processes' CPU clocks. The 10 ms ticks of /proc would be too coarse for an idle member.
func (t *testbed) cpuTime(pids ...int) time.Duration {
	var total time.Duration
	for _, pid := range pids {
		// This is the id that clock_getcpuclockid(3) returns.
		clock := int32(^pid<<3 | 2)
		var reading unix.Timespec
		if err := unix.ClockGettime(clock, &reading); err != nil {
			t.fail(fmt.Errorf("reading the CPU time of process %d: %w", pid, err))
		}
		total += time.Duration(reading.Nano())
	}
	return total
}

// memoryMiB adds up a line of the processes' /proc/PID/status.
func (t *testbed) memoryMiB(label string, pids ...int) float64 {
	var total float64
	for _, pid := range pids {
		var kib float64
		status, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
		if err == nil {
			_, rest, _ := strings.Cut(string(status), label)
			_, err = fmt.Sscan(rest, &kib)
		}
		if err != nil {
			t.fail(fmt.Errorf("reading the memory of process %d: %w", pid, err))
		}
		total += kib / 1024
	}
	return total
}
