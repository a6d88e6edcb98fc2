package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"sync"
	"time"
)

const (
	// Each cycle has a backup and a change of leader, and gives one sample.
	cycleTime = 30 * time.Second
	cyclesMin = 8
)

// soak runs a compressed life of a cluster.
type soak struct {
	*testbed
	cycles, passes, leakKiB int
	output                  string
	samples                 []sample
}

// soakCommand keeps a cluster's data the same size while all its names change, and fails if a member's use of a
// resource rises in the last half of the run.
func soakCommand(ctx context.Context) error {
	s := &soak{}
	duration := flag.Duration("time", 45*time.Minute, "length of the run")
	flag.IntVar(&s.passes, "passes", 2, "times that each member gets each kind of request in 30 s")
	flag.IntVar(&s.leakKiB, "leak", 0, "test the verdict: leave this many `KiB` of nodes behind every 30 s")
	flag.StringVar(&s.output, "output", resultPath("soak"), "`directory` for soak.json and soak.svg")
	flag.Parse()
	s.cycles = int(*duration / cycleTime)
	if flag.NArg() != 1 {
		return errors.New("usage: soak [FLAG...] QUORATED")
	}
	if s.cycles < cyclesMin || s.passes < 1 || s.leakKiB < 0 {
		return fmt.Errorf("-time must be at least %v, -passes at least 1, and -leak at least 0", cyclesMin*cycleTime)
	}
	if err := os.MkdirAll(s.output, 0o755); err != nil {
		return err
	}
	flags := []string{longTTLFlag, fmt.Sprint("--checkpoint-seconds=", cycleTime.Seconds())}
	s.testbed = &testbed{product: quorateProduct{flag.Arg(0), append(flags, stableLeaderFlags...)}}
	if err := s.use(ctx, s.live); err != nil {
		return err
	}
	trends := findTrends(s.samples)
	for _, t := range trends {
		fmt.Println(t)
	}
	return errors.Join(s.save(trends), soakVerdict(s.samples, trends))
}

func (s *soak) live(ctx context.Context) error {
	// The workload itself brings the request table to its steady size, in five minutes. A burst of ids would expire,
	// and leave free memory in which a leak could hide.
	if err := s.age(ctx, history{}); err != nil {
		return err
	}
	load, err := newSoakLoad(ctx, s.testbed)
	defer load.close()
	if err != nil {
		return err
	}
	start := time.Now()
	for cycle := range s.cycles {
		var taken sample
		reference := &testbed{product: s.product}
		err := reference.use(ctx, func(ctx context.Context) (err error) {
			taken, err = s.measureCycle(ctx, load, reference, start.Add(time.Duration(cycle+1)*cycleTime))
			return err
		})
		if err != nil {
			return err
		}
		taken.Minute = time.Since(start).Minutes()
		s.samples = append(s.samples, taken)
		log.Print(taken)
		next := load.users[cycle%memberCount]
		if err := errors.Join(s.save(nil), backUp(ctx, next), leak(ctx, next, s.leakKiB)); err != nil {
			return err
		}
		s.moveLeader(ctx, next.member)
	}
	return nil
}

// measureCycle gives the same work to the cluster and to a new one. On a shared machine, only the ratio of their CPU
// times is steady enough to show a rise of a few percent.
func (s *soak) measureCycle(ctx context.Context, load *soakLoad, reference *testbed, end time.Time) (sample, error) {
	referenceLoad, err := newSoakLoad(ctx, reference)
	defer referenceLoad.close()
	if err != nil {
		return sample{}, err
	}
	var before []time.Duration
	for _, pid := range s.cluster.pids {
		before = append(before, s.cpuTime(pid))
	}
	referenceBefore := reference.membersCPU()
	memory := make([][]float64, memberCount)
	for left := s.passes; left > 0; left-- {
		due := time.Now().Add(time.Until(end) / time.Duration(left))
		var both sync.WaitGroup
		both.Go(func() { load.pass(ctx) })
		both.Go(func() { referenceLoad.pass(ctx) })
		both.Wait()
		sleep(ctx, time.Until(due))
		for i, pid := range s.cluster.pids {
			memory[i] = append(memory[i], s.memoryMiB("RssAnon:", pid))
		}
	}

	taken := sample{Operations: load.sent.Swap(0), Failures: load.failed.Swap(0)}
	each := func(cpu time.Duration) float64 { return 1e6 * cpu.Seconds() / float64(taken.Operations) }
	taken.ReferenceCPU = each(reference.membersCPU() - referenceBefore)
	for i, pid := range s.cluster.pids {
		taken.Members[i].CPU = each(s.cpuTime(pid) - before[i])
		taken.Members[i].MemoryMiB = median(memory[i])
		if err := taken.Members[i].inspect(ctx, s.cluster.members[i], pid); err != nil {
			return taken, err
		}
	}
	taken.Counts = s.status(ctx, s.cluster.members[0]).GetCounts()
	return taken, nil
}

func (s *soak) save(trends []trend) error {
	return errors.Join(
		saveJSON(filepath.Join(s.output, "soak.json"), object{"samples": s.samples, "trends": trends}),
		os.WriteFile(filepath.Join(s.output, "soak.svg"), plot(s.samples), 0o644),
	)
}
