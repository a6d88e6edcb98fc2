package quorate_test

import (
	"context"
	"errors"
	"testing"

	"quorate.invalid/quorate"
)

func TestItemReturnsUntilItIsAcknowledged(t *testing.T) {
	f := setUp(t)
	jobs := f.client.Queue("/a/jobs")
	f.is(errorOf(jobs.TryReceive(f.ctx)), quorate.ErrEmpty)
	f.is(errors.Join(jobs.Put(f.ctx, []byte("one")), jobs.Put(f.ctx, []byte("two"))), nil)
	client, proxy := f.connectThroughProxy()
	lost := must(client.Queue("/a/jobs").Receive(f.ctx))
	f.equal([]any{string(lost.Data()), lost.Attempt()}, []any{"one", 1})
	f.equal(string(must(jobs.Receive(f.ctx)).Data()), "two")
	proxy.cut()
	released := must(jobs.Receive(f.ctx))
	f.is(context.Cause(lost.Context()), quorate.ErrLost)
	proxy.heal()
	f.is(lost.Ack(f.ctx), quorate.ErrGuardFailed)
	f.is(released.Release(), nil)
	last := must(jobs.TryReceive(f.ctx))
	f.equal([]any{string(last.Data()), last.Attempt()}, []any{"one", 3})
	f.is(last.Ack(f.ctx), nil)
	f.equal(len(f.children("/a/jobs")), 1)
}

func TestAcknowledgementJoinsATransactionAndIsNoLoss(t *testing.T) {
	f := setUp(t)
	jobs := f.client.Queue("/jobs")
	// The notice of the deletion races with the reply.
	for version := range int32(20) {
		f.is(jobs.Put(f.ctx, nil), nil)
		job := must(jobs.Receive(f.ctx))
		_, err := f.client.Txn(f.ctx, quorate.OpAck(job), quorate.OpDelete("/missing", 0))
		failure, _ := errors.AsType[*quorate.Error](err)
		f.equal(failure.Detail.GetOperation(), uint32(1))
		results := must(f.client.Txn(job.Context(), quorate.OpAck(job), quorate.OpSet("/", nil, version)))
		f.equal(results[1].Stat.Version, version+1)
		f.is(context.Cause(job.Context()), quorate.ErrClosed)
		f.is(job.Release(), nil)
	}
	f.equal(len(f.children("/jobs")), 0)
}

func TestCancelledReceiveLosesNoItem(t *testing.T) {
	f := setUp(t)
	f.is(f.client.Queue("/jobs").Put(f.ctx, nil), nil)
	client, proxy := f.connectThroughProxy()
	witness := must(client.Lock(f.ctx, "/other"))
	proxy.dropsResponses.Store(true)
	ctx, cancel := context.WithCancel(f.ctx)
	failed := inBackground(func() error { return errorOf(client.Queue("/jobs").Receive(ctx)) })
	f.awaitChildren("/jobs/item-0000000000", 1)
	cancel()
	f.is(receive(f, failed), context.Canceled)
	proxy.heal()
	must(f.client.Queue("/jobs").Receive(f.ctx))
	// The session has lasted, so its end is not what freed the item.
	must(client.Txn(f.ctx, witness.Guard()))
}
