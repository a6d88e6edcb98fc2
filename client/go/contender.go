package quorate

import (
	"context"
	"errors"
	"path"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

const (
	// lockNodeTTL marks a node that the cluster deletes once no contender uses it.
	lockNodeTTL = 0xff_4c4f_434b
	// knownLocksMax is the number of lock nodes after which a client forgets them all.
	knownLocksMax = 1 << 14
)

// contenderMarkers precede the sequence number in the recipes of Quorate, Curator, go-zookeeper and kazoo.
var contenderMarkers = []string{"lock-", "__lock__", "__rlock__", "__READ__", "__WRIT__"}

// contender is a claim on a lock: a sequential child of the lock's node. The lowest number holds the lock.
type contender struct {
	lock    string
	data    []byte
	mayWait bool
	// listing reads the queue. It is sent with the create, so a free lock takes one round trip.
	listing *session.Call
}

func (q *contender) create(ctx context.Context, node *holding) error {
	node.isLock = true
	known := &node.client.knownLocks
	if !known.has(q.lock) {
		// Any rejection may concern only the lock's node, which may exist.
		err := q.join(ctx, node, []string{q.lock})
		if err == nil || !isFinal(err, requesting) || errors.Is(err, ErrOutcomeUnknown) {
			return err
		}
	}
	var missing []string
	for {
		err := q.join(ctx, node, missing)
		// Other clients create the same ancestors, and the cluster deletes unused locks.
		isRace := errors.Is(err, ErrNoNode) || errors.Is(err, ErrNodeExists) && len(missing) > 0
		if !isRace {
			return err
		}
		if missing, err = node.client.missingNodes(ctx, "/", q.lock); err != nil {
			return err
		}
	}
}

// join creates the missing nodes and the contender in one write.
func (q *contender) join(ctx context.Context, node *holding, missing []string) error {
	own := withMode(pb.CreateMode_CREATE_MODE_EPHEMERAL_SEQUENTIAL, 0)
	var ops []Op
	for _, ancestor := range missing {
		if ancestor == q.lock {
			ops = append(ops, OpCreate(ancestor, nil, withMode(pb.CreateMode_CREATE_MODE_TTL, lockNodeTTL)))
		} else {
			ops = append(ops, OpCreate(ancestor, nil))
		}
	}
	request := createRequest(newNode("", q.lock+"/lock-", q.data, []CreateOption{own}))
	if len(ops) > 0 {
		request = multiRequest(append(ops, OpCreate(q.lock+"/lock-", q.data, own))...)
	}
	calls, err := node.submit(request, listRequest(q.lock))
	if err != nil {
		return err
	}
	q.listing = calls[1]
	if err := node.awaitCreation(ctx, calls[0]); err != nil {
		node.client.session.abandon(q.listing)
		return err
	}
	node.client.knownLocks.add(q.lock)
	return nil
}

func (q *contender) await(ctx context.Context, node *holding) error {
	keeper := node.client.session
	if !keeper.wait(ctx, q.listing) {
		return context.Cause(ctx)
	}
	queue, err := keeper.outcome(q.listing)
	q.listing = nil
	// A client that may join the queue but not read it would never learn of its turn.
	if errors.Is(err, ErrPermissionDenied) {
		return err
	}
	for {
		if errors.Is(err, ErrNoNode) {
			return ErrLost
		}
		if err := node.tolerate(ctx, err); err != nil {
			return err
		}
		if err != nil {
			sleep(ctx, pollInterval)
		} else if isHeld, err := q.advance(ctx, node, queue); isHeld || err != nil {
			return err
		}
		queue, err = node.exchange(ctx, listRequest(q.lock))
	}
}

// advance reports whether the lock is held, or else waits until the queue should be read again.
func (q *contender) advance(ctx context.Context, node *holding, queue *sessionpb.Reply) (bool, error) {
	children := queue.GetRead().GetChildren()
	own := path.Base(node.path)
	isListed := slices.ContainsFunc(children.GetChildren(), func(child *pb.Child) bool { return child.Name == own })
	// A lock that was deleted and created again repeats the names.
	if !isListed || children.GetStat().GetCzxid() > node.token {
		node.isGone = true
		return false, ErrLost
	}
	predecessor := predecessorOf(own, children.Children)
	switch delay := time.Until(node.term.grantsAt); {
	case predecessor == "" && delay <= 0:
		return true, nil
	case !q.mayWait:
		return false, ErrLocked
	case predecessor == "":
		sleep(ctx, delay)
		return false, nil
	default:
		return false, q.awaitChange(ctx, node, q.lock+"/"+predecessor, queue.Zxid)
	}
}

func (q *contender) awaitChange(ctx context.Context, node *holding, predecessor string, zxid uint64) error {
	add := &pb.AddWatch{Path: predecessor, Kind: pb.WatchKind_WATCH_KIND_PERSISTENT, Since: session.After(zxid)}
	watch, err := node.client.session.subscribe(ctx, add, sessionConsistency)
	// Without a watch, the waiter polls.
	if err != nil {
		sleep(ctx, 2*pollInterval)
		return nil
	}
	defer watch.cancel()
	for {
		select {
		case <-watch.Ready:
			if events, _, ended := watch.Take(); len(events) > 0 || ended != nil {
				return nil
			}
		case <-node.doubt:
			if err := node.tolerate(ctx, node.verify(ctx)); err != nil {
				return err
			}
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

func (q *contender) verify(ctx context.Context, node *holding) error { return node.verify(ctx) }

// predecessorOf returns the name of the contender directly before own, or "".
func predecessorOf(own string, children []*pb.Child) (name string) {
	limit, _ := queueNumber(own)
	var highest uint32
	for _, child := range children {
		if number, ok := queueNumber(child.Name); ok && number < limit && number >= highest {
			highest = number
			name = child.Name
		}
	}
	return name
}

// queueNumber returns a contender's place, by the same rule as the cluster's guards.
func queueNumber(name string) (uint32, bool) {
	prefix := strings.TrimRight(name, "0123456789")
	// ZooKeeper's counter continues with negative numbers.
	for _, prefix := range []string{strings.TrimSuffix(prefix, "-"), prefix} {
		endsWith := func(marker string) bool { return strings.HasSuffix(prefix, marker) }
		if slices.ContainsFunc(contenderMarkers, endsWith) {
			number, err := strconv.ParseInt(name[len(prefix):], 10, 32)
			return uint32(number), err == nil
		}
	}
	return 0, false
}

func withMode(mode pb.CreateMode, ttlMs int64) CreateOption {
	return func(node *pb.Create) {
		node.Mode = mode
		node.TtlMs = ttlMs
	}
}

// knownLocks has the locks whose nodes probably exist. A wrong guess costs a rejected write.
type knownLocks struct {
	mu    sync.Mutex
	paths map[string]bool
}

func (k *knownLocks) has(path string) bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	return k.paths[path]
}

func (k *knownLocks) add(path string) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if k.paths == nil || len(k.paths) >= knownLocksMax {
		k.paths = map[string]bool{}
	}
	k.paths[path] = true
}
