// Deploy measures what it costs a registry to deploy a large service while many clients follow it. Start it with
// run.sh. It needs Linux.
//
// Each workload gets a new cluster of three members on loopback. The workloads are named after the followers' API, and
// deploy.go describes them. A target skips the workloads whose API it lacks.
//
// The subcommands age, growth, soak and fleet measure old and large clusters. Each is in the file of its name.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"log"
	"math/rand/v2"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"
)

var (
	errDescriptors = errors.New("out of file descriptors; raise ulimit -n")
	errExpired     = errors.New("a session has expired")
)

var subcommands = map[string]func(context.Context) error{
	"age":    ageCommand,
	"growth": growthCommand,
	"soak":   soakCommand,
	"fleet":  fleetCommand,
}

func main() {
	command := deployCommand
	if len(os.Args) > 1 && subcommands[os.Args[1]] != nil {
		command = subcommands[os.Args[1]]
		os.Args = slices.Delete(os.Args, 1, 2)
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	err := command(ctx)
	stop()
	if err != nil {
		log.Fatal(err)
	}
}

func deployCommand(ctx context.Context) error {
	options, err := parseOptions()
	if err != nil {
		return err
	}
	report := newReport(options)
	err = runAll(ctx, options, flag.Args(), report)
	return errors.Join(err, report.print(os.Stdout))
}

// target is a product, or one build of it.
type target struct {
	name      string
	workloads []string
	product
}

func parseTarget(argument string) (target, error) {
	if name, program, ok := strings.Cut(argument, "="); ok {
		workloads := []string{"library", "routing", "watch", "ring", "xds", "consul", "zookeeper"}
		return target{name, workloads, quorateProduct{program: program}}, nil
	}
	peers := map[string]product{"zookeeper": zookeeperProduct{}, "etcd": etcdProduct{}}
	if peer, ok := peers[argument]; ok {
		return target{argument, []string{argument}, peer}, nil
	}
	return target{}, fmt.Errorf("unknown target %q; use NAME=PATH, zookeeper or etcd", argument)
}

func runAll(ctx context.Context, options options, arguments []string, report *report) error {
	var runs []*run
	for _, argument := range arguments {
		target, err := parseTarget(argument)
		if err != nil {
			return err
		}
		for _, workload := range options.Workloads {
			if !slices.Contains(target.workloads, workload) {
				continue
			}
			for _, followers := range options.Followers {
				result := result{Target: target.name, Workload: workload, Followers: followers}
				runs = append(runs, &run{options: options, testbed: &testbed{product: target.product}, result: result})
			}
		}
	}
	if len(runs) == 0 {
		return errors.New("nothing to run; name a target that has one of the workloads")
	}
	var failures error
	for _, r := range runs {
		log.Print(r.result.name())
		err := r.execute(ctx)
		if err != nil {
			r.result.Error = err.Error()
			failures = errors.Join(failures, fmt.Errorf("%s: %w", r.result.name(), err))
		}
		report.Results = append(report.Results, r.result)
		if err := saveJSON(options.Output, report); err != nil {
			return errors.Join(failures, err)
		}
		if errors.Is(err, errDescriptors) || ctx.Err() != nil {
			break
		}
		// A peer that loses sessions gives no fair comparison. A failing build of Quorate is still a useful baseline.
		if _, isQuorate := r.product.(quorateProduct); errors.Is(err, errExpired) && !isQuorate {
			break
		}
	}
	return failures
}

// around returns a random interval with this mean. A fixed one can lock on to a server's own timer.
func around(mean time.Duration) time.Duration { return mean/2 + rand.N(mean) }

// sleep waits for the duration, and reports whether ctx has outlasted it.
func sleep(ctx context.Context, duration time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(duration):
	}
	return ctx.Err() == nil
}
