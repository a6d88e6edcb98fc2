package quorate_test

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"

	"quorate.invalid/quorate"
)

func TestLockExcludesGoroutinesWithRisingTokens(t *testing.T) {
	f := setUp(t)
	tokens := make([]uint64, 6)
	var contenders sync.WaitGroup
	for range tokens {
		contenders.Go(func() {
			lock := must(f.client.Lock(f.ctx, "/lock"))
			defer lock.Close()
			version := must(f.client.Get(f.ctx, "/")).Stat.Version
			must(f.client.Txn(f.ctx, lock.Guard(), quorate.OpSet("/", nil, version)))
			tokens[version] = lock.Token()
		})
	}
	contenders.Wait()
	f.equal(slices.IsSorted(tokens), true)
	f.equal(len(f.children("/lock")), 0)
}

func TestTryLockDoesNotWait(t *testing.T) {
	f := setUp(t)
	lock := must(f.client.TryLock(f.ctx, "/lock"))
	f.is(errorOf(f.client.TryLock(f.ctx, "/lock")), quorate.ErrLocked)
	f.is(lock.Close(), nil)
	f.endsWith(lock.Context(), quorate.ErrClosed)
	f.equal(must(f.client.TryLock(f.ctx, "/lock")).Valid(), true)
}

func TestHandleOutlivesTheContextOfItsCall(t *testing.T) {
	f := setUp(t)
	ctx, cancel := context.WithCancel(f.ctx)
	lock := must(f.client.Lock(ctx, "/lock"))
	cancel()
	left := lock.ValidFor()
	f.eventually("the lock is renewed", func() bool {
		previous := left
		left = lock.ValidFor()
		return left > previous
	})
}

func TestCancelledWaiterLeavesTheQueue(t *testing.T) {
	f := setUp(t)
	must(f.client.Lock(f.ctx, "/lock"))
	ctx, cancel := context.WithCancel(f.ctx)
	failed := inBackground(func() error { return errorOf(f.client.Lock(ctx, "/lock")) })
	f.awaitChildren("/lock", 2)
	cancel()
	f.is(receive(f, failed), context.Canceled)
	f.awaitChildren("/lock", 1)
}

func TestCancellationBeforeTheResponseLeaksNoLease(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	witness := must(client.Lock(f.ctx, "/other"))
	proxy.dropsResponses.Store(true)
	ctx, cancel := context.WithCancel(f.ctx)
	failed := inBackground(func() error { return errorOf(client.Lock(ctx, "/lock")) })
	f.awaitChildren("/lock", 1)
	cancel()
	f.is(receive(f, failed), context.Canceled)
	proxy.heal()
	f.awaitChildren("/lock", 0)
	// The session has lasted, so its end is not what freed the lock.
	f.is(errorOf(client.Txn(f.ctx, witness.Guard())), nil)
}

func TestDeletedLockIsLostAndFenced(t *testing.T) {
	f := setUp(t)
	lock := must(f.client.Lock(f.ctx, "/lock"))
	f.is(f.client.Delete(f.ctx, "/lock/"+f.children("/lock")[0], quorate.AnyVersion), nil)
	f.endsWith(lock.Context(), quorate.ErrLost)
	f.is(errorOf(f.client.Txn(f.ctx, lock.Guard())), quorate.ErrGuardFailed)
}

func TestDeletedWaiterFailsButCandidateJoinsAgain(t *testing.T) {
	f := setUp(t)
	must(f.client.Lock(f.ctx, "/lock"))
	writer := inBackground(func() error { return errorOf(f.client.Lock(f.ctx, "/lock")) })
	reader := inBackground(func() error { return errorOf(f.client.ReadLock(f.ctx, "/lock")) })
	candidate := inBackground(func() error { return errorOf(f.client.Campaign(f.ctx, "/lock", nil)) })
	f.awaitChildren("/lock", 4)
	must(f.client.DeleteTree(f.ctx, "/lock"))
	f.is(receive(f, writer), quorate.ErrGuardFailed)
	f.is(receive(f, reader), quorate.ErrGuardFailed)
	f.is(receive(f, candidate), nil)
}

func TestReadersShareALockAndExcludeWriters(t *testing.T) {
	f := setUp(t)
	first := must(f.client.ReadLock(f.ctx, "/lock"))
	second := must(f.client.TryReadLock(f.ctx, "/lock"))
	must(f.client.Txn(f.ctx, first.Guard(), second.Guard()))
	writer := inBackground(func() error { return errorOf(f.client.Lock(f.ctx, "/lock")) })
	f.awaitChildren("/lock", 3)
	f.is(errorOf(f.client.TryReadLock(f.ctx, "/lock")), quorate.ErrLocked)
	f.is(errors.Join(first.Close(), second.Close(), receive(f, writer)), nil)
	f.is(errorOf(f.client.Txn(f.ctx, second.Guard())), quorate.ErrGuardFailed)
}

func TestSemaphoreKeepsItsLimitAndRejectsAnother(t *testing.T) {
	f := setUp(t)
	must(f.client.AcquirePermit(f.ctx, "/pool", 2))
	second := must(f.client.TryAcquirePermit(f.ctx, "/pool", 2))
	must(f.client.Txn(f.ctx, second.Guard()))
	f.is(errorOf(f.client.TryAcquirePermit(f.ctx, "/pool", 2)), quorate.ErrLocked)
	f.is(errorOf(f.client.AcquirePermit(f.ctx, "/pool", 3)), quorate.ErrBadArguments)
	f.is(errorOf(f.client.AcquirePermit(f.ctx, "/other", 0)), quorate.ErrBadArguments)
	third := inBackground(func() error { return errorOf(f.client.AcquirePermit(f.ctx, "/pool", 2)) })
	f.awaitChildren("/pool", 3)
	f.is(errors.Join(second.Close(), receive(f, third)), nil)
}

func TestCutOffHolderStopsBeforeItsSuccessorStarts(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	lock := must(client.Lock(f.ctx, "/lock"))
	proxy.cut()
	must(f.client.Lock(f.ctx, "/lock"))
	f.is(context.Cause(lock.Context()), quorate.ErrLost)
	proxy.heal()
	f.is(errorOf(client.Txn(f.ctx, lock.Guard())), quorate.ErrGuardFailed)
	f.equal(lock.Valid(), false)
}

func TestExpiredWaiterQueuesAgain(t *testing.T) {
	f := setUp(t)
	client, proxy := f.connectThroughProxy()
	first := must(f.client.Lock(f.ctx, "/lock"))
	second := inBackground(func() error { return errorOf(client.Lock(f.ctx, "/lock")) })
	f.awaitChildren("/lock", 2)
	proxy.cut()
	f.awaitChildren("/lock", 1)
	proxy.heal()
	f.is(first.Close(), nil)
	f.is(receive(f, second), nil)
}

func TestElectionPublishesItsLeader(t *testing.T) {
	f := setUp(t)
	f.is(errorOf(f.client.Leader(f.ctx, "/election")), quorate.ErrNoNode)
	leader := must(f.client.Campaign(f.ctx, "/election", []byte("one")))
	next := pull(f, f.client.WatchLeader(f.ctx, "/election"))
	f.equal(must(next()), quorate.Leader{Value: []byte("one"), Token: leader.Token()})
	f.is(leader.Proclaim(f.ctx, []byte("two")), nil)
	f.equal(must(next()).Value, []byte("two"))
	f.equal(must(f.client.Leader(f.ctx, "/election")).Value, []byte("two"))
	f.is(leader.Close(), nil)
	f.equal(must(next()), quorate.Leader{})
	f.is(leader.Proclaim(f.ctx, []byte("late")), quorate.ErrGuardFailed)
}

func TestEphemeralNodeEndsWithItsClient(t *testing.T) {
	f := setUp(t)
	client := f.connectTo(setting("TEST_MEMBERS"))
	node := must(client.Ephemeral(f.ctx, "/n", nil, quorate.Sequential()))
	f.equal(node.Path(), "/n0000000000")
	f.is(errorOf(f.client.Ephemeral(f.ctx, node.Path(), nil)), quorate.ErrNodeExists)
	must(client.Txn(f.ctx, node.Guard()))
	client.Close()
	f.endsWith(node.Context(), quorate.ErrClosed)
	f.equal(len(f.children("/")), 0)
}

func TestReplacedEphemeralNodeIsLostAndSparesItsSuccessor(t *testing.T) {
	f := setUp(t)
	node := must(f.client.Ephemeral(f.ctx, "/a", nil))
	must(f.client.Txn(f.ctx, quorate.OpDelete("/a", 0), quorate.OpCreate("/a", nil)))
	f.endsWith(node.Context(), quorate.ErrLost)
	f.is(errorOf(f.client.Txn(f.ctx, node.Guard())), quorate.ErrGuardFailed)
	f.is(node.Close(), nil)
	f.equal(f.children("/"), []string{"a"})
}
