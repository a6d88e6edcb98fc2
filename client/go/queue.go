package quorate

import (
	"context"
	"errors"
	"path"

	"quorate.invalid/quorate/internal/failure"
	"quorate.invalid/quorate/internal/session"
	pb "quorate.invalid/quorate/quoratepb"
	"quorate.invalid/quorate/quoratepb/sessionpb"
)

// Queue is a work queue. An item stays in it until a consumer acknowledges the item.
type Queue struct {
	client *Client
	path   string
}

// Delivery keeps an item from other consumers. If it is released or lost, the item returns to its place in the queue.
type Delivery struct {
	handle
	item *pb.NodeData
}

// Queue returns the work queue at path, whose node need not exist yet.
func (c *Client) Queue(path string) *Queue { return &Queue{c, path} }

// Put adds an item at the end of the queue.
func (q *Queue) Put(ctx context.Context, data []byte) error {
	if err := checkPath(q.path); err != nil {
		return err
	}
	_, err := q.client.CreateWithParents(ctx, path.Join(q.path, "item-"), data, Sequential())
	return err
}

// Receive waits for the first item that no other consumer has, also through outages. If it fails, no item is lost.
func (q *Queue) Receive(ctx context.Context) (*Delivery, error) {
	return q.receive(ctx, session.UntilHeld)
}

// TryReceive is like [Queue.Receive], but fails with [ErrEmpty] instead of waiting for an item.
func (q *Queue) TryReceive(ctx context.Context) (*Delivery, error) {
	delivery, err := q.receive(ctx, session.UntilWaiting)
	if errors.Is(err, ErrNodeExists) {
		return nil, ErrEmpty
	}
	return delivery, err
}

func (q *Queue) receive(ctx context.Context, wait session.Wait) (*Delivery, error) {
	if err := checkPath(q.path); err != nil {
		return nil, err
	}
	c := q.client
	request := &sessionpb.Claim{Subject: &sessionpb.Claim_Item{Item: &sessionpb.ItemClaim{Queue: c.root.toServer(q.path)}}}
	for phase := failure.Requesting; ; phase = failure.Maintaining {
		d := &Delivery{}
		if err := d.acquire(ctx, c, phase, wait, request); err != nil {
			return nil, err
		}
		read := getRequest(path.Dir(d.node))
		// The member that has reported the delivery also has its item.
		read.Consistency = &pb.Consistency{Level: pb.Consistency_LEVEL_SESSION}
		reply, err := c.perform(ctx, read)
		if err == nil && d.Valid() {
			d.item = reply.GetRead().GetData()
			return d, nil
		}
		d.release()
		// If the item or the session has gone meanwhile, the caller has held nothing yet, and can start again.
		if err != nil && !errors.Is(err, ErrNoNode) {
			return nil, err
		}
	}
}

// Data returns the item's data.
func (d *Delivery) Data() []byte { return d.item.GetData() }

// Attempt returns how often the item was delivered, including this time.
func (d *Delivery) Attempt() int {
	// Each delivery creates a child of the item, and each return deletes it.
	return (int(d.item.GetStat().GetCversion()) + 1) / 2
}

// Guard makes a transaction fail with [ErrGuardFailed] unless the item is still held.
func (d *Delivery) Guard() Op { return d.guardNode() }

// Ack removes the item for good, and closes the delivery. It fails with [ErrGuardFailed] if the delivery has ended.
func (d *Delivery) Ack(ctx context.Context) error {
	_, err := d.client.Txn(ctx, OpAck(d))
	return err
}

// Release is Close: it returns the item to the queue, unless the item was acknowledged.
func (d *Delivery) Release() error { return d.Close() }

// OpAck is [Delivery.Ack] in a transaction, whose other operations so take effect once for each item.
func OpAck(delivery *Delivery) Op { return Op{acknowledged: delivery} }

func (d *Delivery) removal() []Op {
	deletion := func(node string) Op { return OpDelete(node, AnyVersion).withoutChroot() }
	return []Op{d.Guard(), deletion(d.node), deletion(path.Dir(d.node))}
}

// beginAck returns the function that gets the result of an acknowledging transaction.
func (d *Delivery) beginAck() (finish func(error)) {
	done := d.claim.ExpectDeletion()
	return func(err error) {
		defer done()
		if err == nil {
			// The member ends the claim by itself, so nothing is left to release.
			d.closing.Do(func() { d.held.End(ErrClosed) })
		}
	}
}
