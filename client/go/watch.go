package quorate

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"sync"

	"google.golang.org/protobuf/proto"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
)

// The kinds of an [Event].
const (
	NodeCreated     = pb.EventKind_EVENT_KIND_NODE_CREATED
	NodeDeleted     = pb.EventKind_EVENT_KIND_NODE_DELETED
	DataChanged     = pb.EventKind_EVENT_KIND_NODE_DATA_CHANGED
	ChildrenChanged = pb.EventKind_EVENT_KIND_NODE_CHILDREN_CHANGED
)

// A watch reads this many omitted values at once, or as many as reach this size.
const (
	omittedReadsMax = 256
	omittedBytesMax = 4 << 20
)

// Event is one change of a node.
type Event struct {
	Kind pb.EventKind
	Path string
	// Stat is the node's metadata after the change, or before a deletion. For ChildrenChanged, it is the child's.
	Stat *Stat
	// Data is the node's data.
	Data []byte
	// DataOmitted means that the data was too large for the cluster's change log. For NodeCreated and DataChanged, Data
	// was then read from the node, so it may be newer than Stat. It is nil if the node was deleted or made unreadable
	// meanwhile.
	DataOmitted bool
	// Zxid identifies the write. The events of one transaction share it.
	Zxid uint64
}

// Watch yields each change of a node or of its list of children, once and in order, also across failures of members.
// It starts after afterZxid, which comes from a read. With 0, it starts when the loop does. The node need not exist.
//
// An error is the last item. [ErrWatchGap] means that the cluster no longer has the missed changes: read again, and
// watch from that read.
func (c *Client) Watch(ctx context.Context, path string, afterZxid uint64) iter.Seq2[Event, error] {
	return c.watch(ctx, path, afterZxid, pb.WatchKind_WATCH_KIND_PERSISTENT)
}

// WatchTree is like [Client.Watch] for a node and all its descendants. It yields no ChildrenChanged events.
func (c *Client) WatchTree(ctx context.Context, path string, afterZxid uint64) iter.Seq2[Event, error] {
	return c.watch(ctx, path, afterZxid, pb.WatchKind_WATCH_KIND_RECURSIVE)
}

func (c *Client) watch(ctx context.Context, path string, afterZxid uint64, kind pb.WatchKind) iter.Seq2[Event, error] {
	return func(yield func(Event, error) bool) {
		ctx, cancel := c.whileOpen(ctx)
		defer cancel()
		events := &feed{client: c, serverPath: c.root.toServer(path), kind: kind, withValue: true, phase: failure.Requesting}
		defer events.close()
		if afterZxid != 0 {
			events.position = session.After(afterZxid)
		}
		if err := c.deliver(ctx, events, yield); err != nil {
			yield(Event{}, err)
		}
	}
}

// deliver returns nil once the consumer has left its loop.
func (c *Client) deliver(ctx context.Context, events *feed, yield func(Event, error) bool) error {
	for {
		batch, err := events.next(ctx)
		if err != nil {
			return err
		}
		var values map[string]Node
		for index, event := range batch {
			if ctx.Err() != nil {
				return context.Cause(ctx)
			}
			data := event.Value.GetData()
			if lacksValue(event) {
				if _, isRead := values[event.Path]; !isRead {
					if values, err = c.readOmitted(ctx, batch[index:]); err != nil {
						return err
					}
				}
				data = values[event.Path].Data
			}
			// Several watches can share the member's event, and each consumer may change its own.
			own := Event{
				Kind:        event.Kind,
				Path:        c.root.toClient(event.Path),
				Stat:        proto.CloneOf(event.Stat),
				Data:        bytes.Clone(data),
				DataOmitted: event.Value.GetNotKept(),
				Zxid:        event.Position.GetZxid(),
			}
			if !yield(own, nil) {
				return nil
			}
		}
	}
}

func lacksValue(event *pb.WatchEvent) bool {
	return event.Value.GetSupersededAt() != 0
}

// readOmitted reads the nodes of the first events that lack their values, and returns them by the server's paths. A
// node that is gone or unreadable has no Stat.
func (c *Client) readOmitted(ctx context.Context, events []*pb.WatchEvent) (map[string]Node, error) {
	values := map[string]Node{}
	var paths []string
	size := 0
	for _, event := range events {
		if len(paths) == omittedReadsMax || size >= omittedBytesMax {
			break
		}
		if _, isListed := values[event.Path]; lacksValue(event) && !isListed {
			values[event.Path] = Node{}
			paths = append(paths, event.Path)
			size += int(event.Stat.GetDataLength())
		}
	}
	var mu sync.Mutex
	var failure error
	var reads sync.WaitGroup
	for _, path := range paths {
		reads.Go(func() {
			node, err := c.get(ctx, path)
			mu.Lock()
			defer mu.Unlock()
			values[path] = node
			if !errors.Is(err, ErrNoNode) && !errors.Is(err, ErrPermissionDenied) {
				failure = cmp.Or(failure, err)
			}
		})
	}
	reads.Wait()
	return values, failure
}
