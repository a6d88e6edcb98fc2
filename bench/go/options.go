package main

import (
	"errors"
	"flag"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

const allWorkloads = "library,routing,watch,ring,xds,consul,zookeeper,etcd"

// instanceSecondsMin is how long an instance of a deploy must last.
const instanceSecondsMin = 10

// spareDescriptors is the allowance for everything but the followers' connections.
const spareDescriptors = 256

// options holds the flags.
type options struct {
	Workloads  []string `json:"workloads"`
	Followers  []int    `json:"followers"`
	Samples    int      `json:"samples"`
	Instances  int      `json:"instances"`
	Rate       int      `json:"rate"`
	Seconds    int      `json:"seconds"`
	WarmUp     int      `json:"warm_up_seconds"`
	Timeout    int      `json:"timeout_seconds"`
	ConsulMode string   `json:"consul_mode"`
	Age        bool     `json:"age"`
	Output     string   `json:"-"`
}

func parseOptions() (options, error) {
	var o options
	workloads := flag.String("workloads", allWorkloads, "comma-separated APIs of the followers")
	followers := flag.String("followers", "100,1000", "comma-separated numbers of followers; 0 gives a baseline")
	flag.IntVar(&o.Samples, "samples", 50, "followers that measure staleness")
	flag.IntVar(&o.Instances, "instances", 2000, "instances of the service")
	flag.IntVar(&o.Rate, "rate", 10, "instances replaced each second")
	flag.IntVar(&o.Seconds, "seconds", 20, "seconds to measure")
	flag.IntVar(&o.WarmUp, "warm-up", 5, "seconds to run before measuring")
	flag.IntVar(&o.Timeout, "timeout", 300, "further seconds after which a workload fails")
	flag.StringVar(&o.ConsulMode, "consul-mode", "default", "mode of blocking queries: default, stale or consistent")
	flag.BoolVar(&o.Age, "age", true, "age each cluster of Quorate first; -age=false measures a new one")
	flag.StringVar(&o.Output, "output", resultPath("results.json"), "JSON `file`")
	flag.Parse()

	o.Workloads = strings.Split(*workloads, ",")
	for text := range strings.SplitSeq(*followers, ",") {
		count, err := strconv.Atoi(text)
		if err != nil || count < 0 {
			return o, fmt.Errorf("-followers: %q is not a count", text)
		}
		o.Followers = append(o.Followers, count)
	}
	return o, o.validate()
}

func (o options) validate() error {
	for _, workload := range o.Workloads {
		if !slices.Contains(strings.Split(allWorkloads, ","), workload) {
			return fmt.Errorf("unknown workload %q; choose from %s", workload, allWorkloads)
		}
	}
	if !slices.Contains([]string{"default", "stale", "consistent"}, o.ConsulMode) {
		return errors.New("-consul-mode must be default, stale or consistent")
	}
	if min(o.Samples, o.Rate, o.Seconds, o.Timeout) < 1 || o.WarmUp < 0 {
		return errors.New("counts and times must be positive; only -followers and -warm-up may be 0")
	}
	// A follower could miss a new instance that is itself replaced.
	if least := o.Rate * instanceSecondsMin; o.Instances < least {
		return fmt.Errorf("-instances must be at least %d, so that each lasts %d s", least, instanceSecondsMin)
	}
	if o.Instances+o.Rate*(o.WarmUp+o.Seconds) >= addressCount {
		return fmt.Errorf("-instances and their replacements must be fewer than %d", addressCount)
	}
	return checkDescriptors(slices.Max(o.Followers))
}

func checkDescriptors(connections int) error {
	var limit syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit); err != nil {
		return err
	}
	if needed := connections + spareDescriptors; uint64(needed) > limit.Cur {
		return fmt.Errorf("%w to at least %d", errDescriptors, needed)
	}
	return nil
}
