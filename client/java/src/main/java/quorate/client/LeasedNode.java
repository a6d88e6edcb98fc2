package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Signal;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.session.ClaimTable;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Task;
import quorate.client.v1.Claim;
import quorate.client.v1.Guard;
import quorate.client.v1.NodeAtZxid;
import quorate.client.v1.Notice;

/** A node that lasts as long as the client's session: an ephemeral node, a place in a lock's queue, or a delivery. */
public abstract sealed class LeasedNode extends Holding implements AutoCloseable
    permits Delivery, Ephemeral, Lock, SharedLock {
  /** How long a caller whose time is over still waits for its claim to be withdrawn. */
  private static final Duration WITHDRAWAL_WAIT = Duration.ofMillis(400);

  final Task task;
  /** Completes with the notice of the grant, and fails if the handle ends before that. */
  final CompletableFuture<Notice> granted = new CompletableFuture<>();
  private final Session session;
  private final Loop loop;
  private final Supplier<Claim> subject;
  /** Whether a waiter whose node is deleted claims again, instead of failing. */
  private final boolean rejoins;
  /** Completes if the holder closes the handle after its end, and so has stopped working. */
  private final CompletableFuture<Void> stopped = new CompletableFuture<>();
  /** The thread of a leader's job, or null. */
  private volatile Thread worker;
  /** The release waits for this without a time limit. */
  private volatile CompletableFuture<Void> work = CompletableFuture.completedFuture(null);
  /** The latest transaction with which the holder deletes the node, and whether it has succeeded. */
  private volatile CompletableFuture<Boolean> deletion = CompletableFuture.completedFuture(false);
  /** The current claim, or null. Only the loop uses it. */
  private Attempt attempt;

  LeasedNode(Session session, String name, boolean rejoins, Supplier<Claim> subject) {
    ClaimTable.checkSize(subject.get());
    this.session = session;
    this.subject = subject;
    this.rejoins = rejoins;
    loop = session.calls.loop;
    task = new Task(session.calls, this, name);
    // The thread that ends the handle queues the release, so its next claim follows that release.
    ended.thenRunAsync(this::releaseWhenStopped, loop);
  }

  @Override
  public final long token() {
    return granted.join().getToken();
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

  @Override
  Guard guard() {
    var own = NodeAtZxid.newBuilder().setPath(granted.join().getPath()).setZxid(token());
    return Guard.newBuilder().setCreated(own).build();
  }

  /** Keeps the node's deletion from counting as a loss, which could interrupt the holder's own transaction. */
  final void expectDeletion(CompletableFuture<Boolean> succeeded) {
    deletion = succeeded;
    succeeded.thenAccept(isDeleted -> {
      if (isDeleted) {
        end();
      }
    });
  }

  final void start() {
    task.start(this::claim, this::end);
  }

  /** Keeps the node, even after the handle has ended, until the job on {@code thread} has returned. */
  final void keepFor(Thread thread, CompletableFuture<Void> returned) {
    work = returned;
    worker = thread;
  }

  /** Returns whether the release waits for the current thread, which therefore must not wait for the release. */
  final boolean isWorker() {
    return worker == Thread.currentThread();
  }

  final void awaitWork() {
    Waits.awaitQuietly(session.calls.timeout, work);
  }

  /** Returns whether the node is held within {@code wait}. The cluster gets at least half the TTL to respond. */
  final boolean tryAcquire(Duration wait) {
    Duration start = Collections.max(List.of(wait, session.calls.ttl.dividedBy(2)));
    try {
      return acquire(Waits.after(start), Waits.after(wait));
    } catch (QuorateException error) {
      if (error.kind() == Kind.NODE_EXISTS) {
        return false;
      }
      throw error;
    }
  }

  /** Returns whether the node is held by {@code heldBy}. Fails unless the cluster responds by {@code startedBy}. */
  final boolean acquire(Deadline startedBy, Deadline heldBy) {
    Waits.checkCancelled();
    start();
    task.awaitEstablished(startedBy, this::fault);
    try {
      if (!Waits.await(heldBy, granted)) {
        // During an outage, the place in the queue is given up in the background.
        Waits.awaitQuietly(WITHDRAWAL_WAIT, task.stop());
        return false;
      }
      return true;
    } catch (QuorateException error) {
      task.stop();
      throw Errors.rethrown(error);
    }
  }

  private void claim() {
    if (!ended.isDone()) {
      attempt = new Attempt();
      session.claims.add(attempt);
    }
  }

  /** The release lets the next holder start, so this one first gets time to stop. */
  private void releaseWhenStopped() {
    if (!granted.isDone()) {
      // The caller need not wait for the clean-up, which an outage can delay.
      granted.completeExceptionally(Errors.closed());
      task.established.completeExceptionally(Errors.closed());
    }
    Signal.Delivery loss = end();
    var notified = CompletableFuture.anyOf(stopped, loss.within(session.timeToStop(), loop));
    loop.after(CompletableFuture.allOf(loss.started(), notified, work), this::release);
  }

  private void release() {
    // After the holder's own deletion, the member ends the claim by itself.
    if (attempt == null || deletion.getNow(false)) {
      task.finish(null);
    } else {
      session.claims.end(attempt, Claim.Intent.INTENT_RELEASE);
    }
  }

  /** Handles the end of a claim. {@code rejection} is null if its node is merely gone. */
  private void onClaimEnded(QuorateException rejection) {
    attempt = null;
    if (granted.isDone() || ended.isDone()) {
      end();
      task.finish(null);
    } else if (rejection == null) {
      // A waiter that loses its place has promised nothing yet, so it joins the queue again.
      claim();
    } else {
      task.failed(rejection, this::claim, last -> {
        granted.completeExceptionally(last);
        task.established.completeExceptionally(last);
        end();
      });
    }
  }

  private final class Attempt extends ClaimTable.Entry {
    private Claim sent;
    private boolean isRevoked;

    @Override
    protected Claim.Builder subject() {
      // The member recognises a resent claim's node by its contents.
      if (sent == null) {
        sent = subject.get();
      }
      return sent.toBuilder();
    }

    @Override
    protected void onNotice(Notice notice) {
      QuorateException error = notice.hasError() ? Errors.from(notice.getError(), 0) : null;
      if (notice.getState() == Notice.State.STATE_ENDED) {
        boolean wasDeleted = error != null && error.kind() == Kind.NO_NODE && notice.getToken() != 0;
        if (!wasDeleted) {
          onClaimEnded(error);
        } else if (rejoins || granted.isDone()) {
          loop.after(deletion, () -> onClaimEnded(null));
        } else {
          onClaimEnded(new QuorateException(Kind.GUARD_FAILED, "another client has deleted " + notice.getPath()));
        }
        return;
      }
      if (ended.isDone() || isRevoked) {
        return;
      }
      if (notice.getState() == Notice.State.STATE_HELD) {
        begin(session);
        granted.complete(notice);
      }
      task.succeeded();
      task.warn(error);
      isRevoked = notice.getState() == Notice.State.STATE_REVOKED;
      if (isRevoked && granted.isDone()) {
        end();
      } else if (isRevoked) {
        release();
      }
    }

    @Override
    protected void onLapsed() {
      if (granted.isDone()) {
        end();
      }
    }

    @Override
    protected void onExpired() {
      onClaimEnded(null);
    }
  }
}
