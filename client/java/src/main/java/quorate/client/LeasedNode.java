package quorate.client;

import io.grpc.Deadline;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Created;
import quorate.client.v1.Request;

/** A node that exists while this client renews it: an ephemeral node, or a place in a lock's queue. */
public abstract sealed class LeasedNode extends Holding implements AutoCloseable permits Ephemeral, Lock {
  final Session session;
  final Task task;
  /** Completes with the node that is held, and fails if the handle ends before that. */
  final CompletableFuture<Created> granted = new CompletableFuture<>();
  /** The node, while it is known to exist. */
  Created node;
  private final Loop loop;
  /** Completes when the holder has stopped working. */
  private final CompletableFuture<Void> stopped = new CompletableFuture<>();
  /** The thread of a leader's job, or null. */
  private volatile Thread worker;
  /** The release waits for this without a time limit. */
  private volatile CompletableFuture<Void> work = CompletableFuture.completedFuture(null);
  private Operation creation;
  private boolean isReleasing;
  private QuorateException failure;
  /** When a denial that continues ends the handle's claim, or null. */
  private Deadline deniedUntil;

  LeasedNode(Session session, String name) {
    this.session = session;
    loop = session.calls.loop;
    task = new Task(session.calls, this, name);
  }

  @Override
  public final long token() {
    return granted.join().getStat().getCzxid();
  }

  /** Returns the error from which the renewals are trying to recover. */
  public final Optional<QuorateException> fault() {
    return task.fault().or(() -> ended.isDone() ? Optional.empty() : session.fault());
  }

  /**
   * Deletes the node, and waits for that for at most half the TTL. The callbacks of {@link #lost} run first, and get a
   * tenth of the TTL. During an outage, the node expires instead.
   */
  @Override
  public final void close() {
    // The caller may be such a callback.
    if (ended.isDone()) {
      stopped.complete(null);
    }
    // A job that closes its own leadership resigns before it returns.
    if (isWorker()) {
      work.complete(null);
    }
    Waits.awaitQuietly(session.calls.ttl.dividedBy(2), task.stop());
  }

  /** Starts an attempt to create the node. */
  abstract void join();

  /** Continues when the node exists. */
  abstract void onCreated();

  /** Stops waiting for a grant. */
  void onLeft() {}

  /** Handles a denial that has lasted for a TTL. */
  void onDenied() {}

  final void start() {
    task.start(() -> {
      session.nodes.add(this);
      rejoin();
      ended.thenRunAsync(this::releaseWhenStopped, loop);
    }, this::stop);
  }

  /** Keeps the node, even after the handle has ended, until the job on {@code thread} has returned. */
  final void keepFor(Thread thread, CompletableFuture<Void> returned) {
    work = returned.copy();
    worker = thread;
  }

  /** Returns whether the release waits for the current thread, which therefore must not wait for the release. */
  final boolean isWorker() {
    return worker == Thread.currentThread();
  }

  final void awaitWork() {
    Waits.awaitQuietly(session.calls.timeout, work);
  }

  /** Returns whether the node is held by {@code heldBy}. Fails unless the cluster responds by {@code startedBy}. */
  final boolean acquire(Deadline startedBy, Deadline heldBy) {
    Waits.checkCancelled();
    start();
    task.awaitEstablished(startedBy, this::fault);
    try {
      if (!Waits.await(heldBy, granted)) {
        close();
        return false;
      }
      return true;
    } catch (QuorateException error) {
      task.stop();
      throw error.rethrown();
    }
  }

  /** Returns whether the application may still rely on the node. */
  final boolean isInUse() {
    return granted.isDone() && !isReleasing;
  }

  final void rejoin() {
    if (!ended.isDone()) {
      join();
    }
  }

  /** Sends a write whose last result is the node. It has no deadline: only its reply lets the client delete it. */
  final void create(Request.Builder request, Consumer<QuorateException> onRejected) {
    creation = session.submit(new Operation(Operation.Origin.HOLDER, request));
    creation.then(reply -> {
      creation = null;
      var results = reply.getWrite().getMulti().getResultsList();
      node = (results.isEmpty() ? reply.getWrite() : results.get(results.size() - 1)).getCreated();
      if (isReleasing) {
        release();
      } else {
        onCreated();
      }
    }, error -> {
      creation = null;
      if (isReleasing) {
        finish();
      } else {
        onRejected.accept(error);
      }
    });
  }

  /** Gives the node to the application, or runs {@code retry} later if the session may have expired. */
  final void grant(Runnable retry) {
    if (session.validity().hasEnded()) {
      retry(new QuorateException(Kind.UNAVAILABLE, "the session's renewal is overdue"), retry);
    } else if (!ended.isDone()) {
      begin(session.validity());
      granted.complete(node);
      task.succeeded();
    }
  }

  /** Runs {@code step} after a backoff, unless the error is final or the node has changed by then. */
  final void retry(QuorateException error, Runnable step) {
    Created before = node;
    task.failed(error, () -> {
      if (node == before && !ended.isDone()) {
        step.run();
      }
    }, this::fail);
  }

  final void fail(QuorateException error) {
    failure = error;
    stop();
  }

  /** Reads the node, to notice its deletion or a withdrawn right. */
  final CompletableFuture<?> check() {
    Created checked = node;
    if (checked == null || ended.isDone()) {
      return CompletableFuture.completedFuture(null);
    }
    var request = Request.newBuilder().setConsistency(Session.LOCAL_READ);
    request.getExistsBuilder().setPath(checked.getPath());
    return session.submit(new Operation(Operation.Origin.HOLDER, request)).result.whenComplete((reply, error) -> {
      if (node != checked) {
        return;
      }
      if (error != null) {
        onCheckFailed((QuorateException) error);
      } else if (reply.getRead().getExists().getCzxid() != checked.getStat().getCzxid()) {
        onNodeGone();
      } else if (deniedUntil != null) {
        deniedUntil = null;
        task.interrupted(null);
      }
    });
  }

  final void onNodeGone() {
    if (node == null) {
      return;
    }
    node = null;
    deniedUntil = null;
    onLeft();
    if (granted.isDone() || ended.isDone()) {
      finish();
    } else {
      // A waiter that loses its place has promised nothing yet, so it joins the queue again.
      loop.execute(this::rejoin);
    }
  }

  private void onCheckFailed(QuorateException error) {
    if (error.kind() == Kind.NO_NODE) {
      onNodeGone();
    } else if (error.kind() == Kind.NO_AUTH) {
      task.interrupted(error);
      session.calls.retryLog.report(error);
      if (deniedUntil == null) {
        deniedUntil = Waits.after(session.validity().remaining());
      } else if (deniedUntil.isExpired()) {
        onDenied();
      }
    }
  }

  private void stop() {
    // In this order, a release without callbacks needs no timer.
    reportLoss().thenRun(() -> stopped.complete(null));
    end();
    if (!granted.isDone()) {
      // The caller need not wait for the clean-up, which an outage can delay.
      loop.execute(() -> {
        var error = failure != null ? failure : QuorateException.closed();
        granted.completeExceptionally(error);
        task.established.completeExceptionally(error);
      });
    }
  }

  /** The release lets the next holder start. So this one first gets the time to stop that an expiry would leave it. */
  private void releaseWhenStopped() {
    var told = loop.atMost(session.ttl().dividedBy(10), stopped);
    if (work.isDone()) {
      told.thenRun(this::release);
    } else {
      told.runAfterBothAsync(work, this::release, loop);
    }
  }

  private void release() {
    isReleasing = true;
    onLeft();
    if (node != null) {
      session.nodes.release(node).then(reply -> finish(), this::onReleaseFailed);
    } else if (creation == null) {
      finish();
    } else if (!creation.mayHaveApplied) {
      creation.giveUp(QuorateException.closed());
    }
  }

  private void onReleaseFailed(QuorateException error) {
    if (node == null) {
      return;
    }
    if (error.kind() == Kind.NO_AUTH) {
      session.nodes.onReleaseDenied(this);
    }
    // The session outlives the handle, so the node would never expire. A failed guard shows that it is gone.
    task.failed(error, this::release, gone -> finish());
  }

  private void finish() {
    node = null;
    end();
    stopped.complete(null);
    session.nodes.remove(this);
    task.finish(task.established.isDone() ? null : failure);
  }
}
