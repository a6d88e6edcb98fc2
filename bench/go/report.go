package main

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"text/tabwriter"
	"time"
)

// report is the content of the JSON file. CPU time and memory are sums over the members.
type report struct {
	Started   time.Time `json:"started"`
	Arguments []string  `json:"arguments"`
	Cores     int       `json:"cores"`
	Options   options   `json:"options"`
	Results   []result  `json:"results"`
}

type result struct {
	Target    string `json:"target"`
	Workload  string `json:"workload"`
	Followers int    `json:"followers"`
	// BaseMiB is the resident memory before there are followers.
	BaseMiB     float64 `json:"base_mib"`
	Phases      []phase `json:"phases"`
	Expired     int64   `json:"expired_sessions"`
	LastRetried string  `json:"last_retried_error,omitempty"`
	Error       string  `json:"error,omitempty"`
}

func (r result) name() string {
	return fmt.Sprintf("%s-%s-%d", r.Target, r.Workload, r.Followers)
}

type phase struct {
	Name      string  `json:"name"`
	Seconds   float64 `json:"seconds"`
	MemberCPU float64 `json:"member_cpu_ms"`
	ClientCPU float64 `json:"client_cpu_ms"`
	PeakMiB   float64 `json:"peak_mib"`
	// Bytes and Updates count what the followers have received. A saturated target sends fewer updates.
	Bytes   int64 `json:"bytes"`
	Updates int64 `json:"updates"`
	// Staleness is the time from sending a registration to its arrival at a sampled follower. In the phases connect and
	// reconnect, it is every follower's wait for its first update.
	Staleness *latencies `json:"staleness,omitempty"`
	Bystander *latencies `json:"bystander,omitempty"`
	// Elections is the increase of the term.
	Elections uint64 `json:"elections"`
	Retries   int64  `json:"retries"`
}

type latencies struct {
	Count int     `json:"count"`
	P50   float64 `json:"p50_ms"`
	P99   float64 `json:"p99_ms"`
	Max   float64 `json:"max_ms"`
}

// summarize returns percentiles by nearest rank, or nil if there are no times.
func summarize(times []time.Duration) *latencies {
	if len(times) == 0 {
		return nil
	}
	slices.Sort(times)
	percentile := func(percent int) float64 { return milliseconds(times[(len(times)*percent-1)/100]) }
	return &latencies{Count: len(times), P50: percentile(50), P99: percentile(99), Max: percentile(100)}
}

func (l *latencies) String() string {
	if l == nil {
		return "-"
	}
	return fmt.Sprintf("%.0f/%.0f/%.0f", l.P50, l.P99, l.Max)
}

func milliseconds(duration time.Duration) float64 { return float64(duration.Microseconds()) / 1000 }

func newReport(options options) *report {
	return &report{Started: time.Now(), Arguments: os.Args[1:], Cores: runtime.NumCPU(), Options: options}
}

// saveJSON replaces the file atomically, so that an interruption keeps the earlier results.
func saveJSON(file string, content any) error {
	encoded, err := json.MarshalIndent(content, "", "  ")
	if err != nil {
		return err
	}
	if err := os.WriteFile(file+".tmp", append(encoded, '\n'), 0o644); err != nil {
		return err
	}
	return os.Rename(file+".tmp", file)
}

// print writes a table for each phase.
func (r *report) print(output io.Writer) error {
	table := tabwriter.NewWriter(output, 0, 0, 2, ' ', 0)
	for _, name := range []string{"connect", "deploy", "reconnect"} {
		header := "\n" + name + "\ttime\tmembers\tclient\tupdates\tsent\tMiB\tstale ms\tbystander ms\telections/\n" +
			"\ts\tCPU ms\tCPU ms\t\tMB\tbase/peak\tp50/p99/max\tp50/p99/max\texpired/retries\n"
		for _, result := range r.Results {
			for _, p := range result.Phases {
				if p.Name != name {
					continue
				}
				fmt.Fprintf(table, "%s%s\t%.2f\t%.0f\t%.0f\t%d\t%.2f\t%.0f/%.0f\t%s\t%s\t%d/%d/%d\n",
					header, result.name(), p.Seconds, p.MemberCPU, p.ClientCPU, p.Updates, float64(p.Bytes)/1e6,
					result.BaseMiB, p.PeakMiB, p.Staleness, p.Bystander, p.Elections, result.Expired, p.Retries)
				header = ""
			}
		}
	}
	for _, result := range r.Results {
		if result.LastRetried != "" {
			fmt.Fprintf(table, "%s last retried after: %s\n", result.name(), result.LastRetried)
		}
	}
	return table.Flush()
}

// resultPath returns the default location of a result, in the directory that run.sh names.
func resultPath(name string) string { return filepath.Join(os.Getenv("RESULTS"), name) }
