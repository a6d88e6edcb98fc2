package routing

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

var (
	// ErrWait means that the call must pick again after the next [Network.Changed].
	ErrWait = errors.New("waiting for an instance")

	errBusy       = errors.New("the instances have reached the circuit breaker's limit")
	errNoInstance = errors.New("has no usable instance")
)

// view is an immutable combination of a table with the states of its instances.
type view struct {
	table *Table
	// targets and candidates correspond, and are sorted by id.
	targets    []*Target
	candidates []candidate
	// tiers has the tiers of each rule. They are built on first use, because most serve only for failover.
	tiers [][]func() *tier
	// expires is when an ejection ends or a weight grows, or zero.
	expires time.Time
}

// candidate is an instance as it was when a view was built.
type candidate struct {
	target    *Target
	backend   *Backend
	state     State
	isEjected bool
	// isReplaced means that the connection is being replaced after timeouts, and that no attempt to connect has failed.
	isReplaced bool
	// weight is in thousandths, and reduced during a slow start.
	weight uint64
}

func newView(table *Table, targets []*Target, backends []*Backend, now time.Time) *view {
	v := &view{table: table, targets: targets, candidates: make([]candidate, len(targets))}
	outlier := table.outlier()
	for index, target := range targets {
		backend := backends[index]
		share, changes := backend.share(millis(outlier.SlowStartMs), now)
		if !changes.IsZero() && (v.expires.IsZero() || changes.Before(v.expires)) {
			v.expires = changes
		}
		v.candidates[index] = candidate{
			target: target, backend: backend, state: backend.state,
			isEjected:  outlier.Failures > 0 && backend.isEjected(now),
			isReplaced: backend.state == Recovering && backend.failure == errUnresponsive,
			weight:     uint64(1000 * share * float64(max(target.Weight, 1))),
		}
	}
	for _, rule := range table.Plan.GetRules() {
		var tiers []func() *tier
		for _, planned := range rule.Tiers {
			tiers = append(tiers, sync.OnceValue(func() *tier { return newTier(v, planned) }))
		}
		v.tiers = append(v.tiers, tiers)
	}
	return v
}

// candidate returns the candidate with an id, or nil.
func (v *view) candidate(id string) *candidate {
	if index, isKnown := search(v.targets, id); isKnown {
		return &v.candidates[index]
	}
	return nil
}

func (v *view) isValid(now time.Time) bool {
	return v != nil && (v.expires.IsZero() || now.Before(v.expires))
}

// choose returns the candidate for a call, which may turn out to be busy or not connected.
func (v *view) choose(call *Call) (*candidate, error) {
	if call.HasKey && (v.table.ShardCount() > 0 || !v.table.balancesByKey()) {
		return v.chooseOwner(call.Hash)
	}
	remaining := passes
	if call.HasKey && v.table.Plan.EnforcesOwnership {
		remaining = passes[len(passes)-1:]
	}
	for _, pass := range remaining {
		for index, rule := range v.table.Plan.GetRules() {
			if !matches(rule, call) {
				continue
			}
			for position, tier := range v.tiers[index] {
				if !pass.ignoresSplit && isSplit(rule.Tiers[0]) && !isSplit(rule.Tiers[position]) {
					continue
				}
				if pool := tier().choose(call, pass.worst); pool != nil {
					return pool.choose(call, pass.worst), nil
				}
			}
		}
	}
	return nil, errNoInstance
}

// passes accept ever worse instances. Errors must not move calls to a release with the weight 0, so the split holds
// until all its instances are unreachable. The last pass finds the instance to name in the error.
var passes = []struct {
	worst        grade
	ignoresSplit bool
}{
	{available, false}, {ejected, false}, {replaced, false},
	{available, true}, {ejected, true}, {recovering, true}, {unreachable, true},
}

func isSplit(tier *pb.RoutingTier) bool { return len(tier.Pools) > 0 && tier.Pools[0].Release != nil }

func (v *view) chooseOwner(hash uint64) (*candidate, error) {
	owner := v.table.Owner(hash)
	if chosen := v.candidate(owner.GetId()); chosen != nil {
		return chosen, nil
	}
	// Holders and targets arrive on separate streams.
	if owner != nil {
		return nil, ErrWait
	}
	for _, other := range v.candidates {
		// The shard is between two holders.
		if v.table.ShardCount() > 0 && len(other.target.Rings) > 0 {
			return nil, ErrWait
		}
	}
	return nil, errNoInstance
}

func matches(rule *pb.RoutingRule, call *Call) bool {
	if !strings.HasPrefix(call.Path, rule.Prefix) {
		return false
	}
	for _, header := range rule.Headers {
		values := call.Headers.Values(header.Name)
		if len(values) == 0 || header.Value != nil && *header.Value != strings.Join(values, ",") {
			return false
		}
	}
	return true
}

// grade orders candidates by how willingly a call takes them. A lower value is better.
type grade int

const (
	available grade = iota
	ejected
	replaced
	recovering
	unreachable
)

func (c *candidate) grade() grade {
	switch {
	case c.state == Failed:
		return unreachable
	case c.isReplaced:
		return replaced
	case c.state == Recovering:
		return recovering
	case c.isEjected:
		return ejected
	default:
		return available
	}
}

// obstacle returns why the candidate's connection cannot take a call, or nil.
func (c *candidate) obstacle() error {
	switch c.state {
	case Ready:
		return nil
	case Failed:
		c.backend.balancer.mu.Lock()
		defer c.backend.balancer.mu.Unlock()
		return fmt.Errorf("has no connection to its instance %s: %v", c.target.Id, c.backend.failure)
	default:
		return ErrWait
	}
}
