package quorate

import (
	"context"
	"time"

	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	// The interval grows by this much for each nodesPerInterval nodes.
	pollInterval     = 250 * time.Millisecond
	nodesPerInterval = 2000
	// pollSample is how many handles read their nodes in each round, which also shows a withdrawn right.
	pollSample = 4
)

// pollNodes tells handles when to verify their nodes, which another client may have deleted. Watches would take from a
// budget that the application may need.
func (s *sessionKeeper) pollNodes(ctx context.Context) {
	for count := 0; sleep(ctx, pollInterval*time.Duration(1+count/nodesPerInterval)); {
		var sampled *holding
		s.mu.Lock()
		count = len(s.nodes)
		left := pollSample
		// A map's order is random.
		for _, sampled = range s.nodes {
			sampled.doubt.notify()
			if left--; left == 0 {
				break
			}
		}
		s.mu.Unlock()
		if count > pollSample {
			s.findMissing(ctx, sampled)
		}
	}
}

// findMissing checks all nodes with one request, in the session of the given node.
func (s *sessionKeeper) findMissing(ctx context.Context, sampled *holding) {
	list := &sessionpb.Request_Ephemerals{Ephemerals: &pb.Ephemerals{}}
	reply, err := sampled.exchange(ctx, &sessionpb.Request{Operation: list})
	if err != nil {
		return
	}
	paths := reply.GetRead().GetEphemerals().GetPaths()
	isListed := make(map[string]bool, len(paths))
	for _, path := range paths {
		isListed[path] = true
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	for path, node := range s.nodes {
		if !isListed[path] && node.token <= reply.Zxid {
			node.doubt.notify()
		}
	}
}

func (s *sessionKeeper) track(node *holding) {
	s.mu.Lock()
	defer s.mu.Unlock()
	// The node has ended with its session.
	if node.term != s.term {
		return
	}
	// Of two nodes with one path, the older was deleted.
	if other := s.nodes[node.path]; other != nil {
		older := other
		if node.token < other.token && node.term == other.term {
			older, node = node, other
		}
		older.isReplaced.Store(true)
		older.doubt.notify()
	}
	s.nodes[node.path] = node
}

func (s *sessionKeeper) untrack(node *holding) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.nodes[node.path] == node {
		delete(s.nodes, node.path)
	}
}
