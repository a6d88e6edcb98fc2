package routing

import (
	"cmp"
	"math"
	"math/bits"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
)

const (
	// loadFactor is how many times its share of the calls in flight an owner gets before its keys fail over.
	loadFactor = 1.25
	// unknownLoad is assumed for an instance that reports none, in thousandths.
	unknownLoad = 500
	// unknownLatency is assumed for an instance that has calls but has never responded, in seconds.
	unknownLatency = 1000
	// streamLatency is assumed instead if all those calls are streams, so that their number breaks ties.
	streamLatency = 1e-9
	// fullLoad is the load of an instance at its capacity. Loads can be higher.
	fullLoad = 1000
	// loadMarginMax is the largest margin between two loads, relative to the full or the higher load. With 1 or less, an
	// idle instance would take all calls from a full one, and the two would swap their loads with every report.
	loadMarginMax = 1.1
)

// pool applies the policy's algorithm to the instances of one release in one tier.
type pool struct {
	view     *view
	planned  *pb.RoutingPool
	contains func(*Target) bool
	// best has the candidates with the pool's best grade and state, and sums has their cumulative weights.
	best            []*candidate
	sums            []uint64
	hasEqualWeights bool
	turns           sequence
}

func newPool(v *view, planned *pb.RoutingPool, contains func(*Target) bool) *pool {
	p := &pool{view: v, planned: planned, contains: contains, hasEqualWeights: true}
	p.turns.randomize()
	for index := range v.candidates {
		c := &v.candidates[index]
		if !contains(c.target) {
			continue
		}
		order := 0
		if len(p.best) > 0 {
			order = cmp.Or(cmp.Compare(c.grade(), p.best[0].grade()), cmp.Compare(c.state, p.best[0].state))
		}
		if order < 0 {
			p.best = p.best[:0]
		}
		if order <= 0 {
			p.best = append(p.best, c)
		}
	}
	var sum uint64
	for _, c := range p.best {
		sum += c.weight
		p.sums = append(p.sums, sum)
		p.hasEqualWeights = p.hasEqualWeights && c.weight == p.best[0].weight
	}
	return p
}

// weightAt returns the pool's weight, or 0 if it has no candidate of the grade worst or better.
func (p *pool) weightAt(worst grade) uint64 {
	if len(p.best) == 0 || p.best[0].grade() > worst {
		return 0
	}
	return uint64(p.planned.Weight)
}

func (p *pool) choose(call *Call, worst grade) *candidate {
	if call.HasKey {
		if chosen := p.byKey(call, worst); chosen != nil {
			return chosen
		}
	}
	chosen := p.best[p.byAlgorithm()]
	if p.suits(chosen, call) {
		return chosen
	}
	start := rand.N(len(p.best))
	for step := range p.best {
		other := p.best[(start+step)%len(p.best)]
		if p.suits(other, call) {
			return other
		}
		if !p.isBusy(other) {
			chosen = other
		}
	}
	return chosen
}

// suits reports whether a candidate has capacity for a call, and has not failed it.
func (p *pool) suits(c *candidate, call *Call) bool {
	return !p.isBusy(c) && !call.hasFailedAt(c.target.Id)
}

func (p *pool) isBusy(c *candidate) bool {
	return c.backend.inFlight.Load() >= p.view.table.inFlightMax()
}

// byKey returns the key's owner in this pool. With failover, it returns the first suitable candidate from there on.
func (p *pool) byKey(call *Call, worst grade) *candidate {
	table := p.view.table
	isAcceptable := func(c *candidate) bool {
		return table.Plan.EnforcesOwnership || c.grade() <= worst && p.suits(c, call) && !p.isOverloaded(c)
	}
	// Without this check, a busy pool would cost each call a walk around the whole ring.
	if !slices.ContainsFunc(p.best, isAcceptable) {
		return nil
	}
	for id := range table.walk(table.placementOf(p.planned), call.Hash) {
		if c := p.view.candidate(id); p.contains(c.target) && isAcceptable(c) {
			return c
		}
	}
	return nil
}

// isOverloaded implements consistent hashing with bounded loads (Mirrokni et al. 2016).
func (p *pool) isOverloaded(c *candidate) bool {
	own := c.backend.inFlight.Load()
	if own == 0 {
		return false
	}
	all := int64(1)
	for _, other := range p.best {
		all += other.backend.inFlight.Load()
	}
	return float64(own) >= math.Ceil(loadFactor*float64(all)*float64(c.weight)/float64(p.totalWeight()))
}

// byAlgorithm returns an index into best.
func (p *pool) byAlgorithm() int {
	switch p.view.table.Plan.GetPolicy().GetBalancing() {
	// A call without a key needs no ring, and follows the weights more closely without one.
	case pb.Balancing_BALANCING_WEIGHTED_ROUND_ROBIN, pb.Balancing_BALANCING_RING_HASH, pb.Balancing_BALANCING_MAGLEV:
		if p.hasEqualWeights {
			return p.inTurn()
		}
		return p.at(p.turns.next(p.totalWeight()))
	case pb.Balancing_BALANCING_RANDOM:
		return rand.N(len(p.best))
	case pb.Balancing_BALANCING_WEIGHTED_RANDOM:
		return p.sample()
	case pb.Balancing_BALANCING_LEAST_REQUEST:
		return p.betterOfTwo(requestCost, noMargin)
	case pb.Balancing_BALANCING_PEAK_EWMA:
		return p.betterOfTwo(latencyCost, noMargin)
	case pb.Balancing_BALANCING_LEAST_LOAD:
		return p.betterOfTwo(loadCost, loadMargin)
	default:
		return p.inTurn()
	}
}

func (p *pool) inTurn() int { return int(p.turns.Add(1) % uint64(len(p.best))) }

func (p *pool) totalWeight() uint64 { return p.sums[len(p.sums)-1] }

func (p *pool) at(point uint64) int {
	index, _ := slices.BinarySearch(p.sums, point+1)
	return index
}

func (p *pool) sample() int { return p.at(rand.N(p.totalWeight())) }

// betterOfTwo samples two candidates, and takes the second if it is better by more than the margin for the first's cost.
func (p *pool) betterOfTwo(cost func(*candidate) float64, margin func(float64) float64) int {
	first := p.sample()
	second := p.sample()
	if first == second {
		second = (first + 1) % len(p.best)
	}
	if own := cost(p.best[first]); cost(p.best[second])+margin(own) < own {
		return second
	}
	return first
}

func noMargin(float64) float64 { return 0 }

// loadMargin is random, so that a small difference moves only a few calls, although all callers see the same reports.
func loadMargin(load float64) float64 {
	return loadMarginMax * max(load, fullLoad) * math.Sqrt(rand.Float64())
}

// requestCost is 0 for all idle instances, so that they get calls in proportion to their weights.
func requestCost(c *candidate) float64 { return float64(c.backend.inFlight.Load()) / float64(c.weight) }

func latencyCost(c *candidate) float64 {
	inFlight := c.backend.inFlight.Load()
	latency, isKnown := c.backend.latency.at(time.Now())
	if !isKnown && inFlight > c.backend.streams.Load() {
		latency = unknownLatency
	} else if !isKnown {
		latency = streamLatency
	}
	return latency * float64(inFlight+1)
}

func loadCost(c *candidate) float64 {
	if c.target.Load == nil {
		return unknownLoad
	}
	return float64(*c.target.Load)
}

// sequence steps around a circle by the golden ratio, so that even a short run of its numbers is spread evenly.
type sequence struct{ atomic.Uint64 }

// randomize keeps callers from all starting with the same instance.
func (s *sequence) randomize() { s.Store(rand.Uint64()) }

// next returns a number below limit.
func (s *sequence) next(limit uint64) uint64 {
	const goldenStep = 0x9e37_79b9_7f4a_7c15
	point, _ := bits.Mul64(s.Add(goldenStep), limit)
	return point
}
