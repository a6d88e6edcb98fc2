package quorate.client.internal.concurrent;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.Future;
import java.util.concurrent.RejectedExecutionException;
import java.util.concurrent.ScheduledThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Runs the actions on a client's state one at a time, so that the state needs no locks. It never blocks, and runs no
 * listener. Its own thread lasts while the client is open, because a process may be unable to start another.
 * Afterwards it starts and ends on demand, so a handle can still be closed after its client.
 */
public final class Loop implements Executor {
  /** Timers and I/O get a turn after this many actions. */
  private static final int BATCH_MAX = 1024;

  private final ScheduledThreadPoolExecutor thread =
      new ScheduledThreadPoolExecutor(1, Threads.daemons("quorate-loop"));
  /** Many callers would contend for the lock of the executor's own queue. */
  private final Queue<Runnable> actions = new ConcurrentLinkedQueue<>();
  private final AtomicBoolean isAwake = new AtomicBoolean();
  private volatile Executor runner = thread;

  public Loop() {
    thread.setKeepAliveTime(1, TimeUnit.SECONDS);
    thread.setRemoveOnCancelPolicy(true);
  }

  @Override
  public void execute(Runnable action) {
    actions.add(action);
    wake();
  }

  /** Lets the thread end whenever it is idle. */
  public void close() {
    thread.allowCoreThreadTimeOut(true);
  }

  /** Runs later actions on another thread. The loop's own thread keeps the timers. */
  public void moveTo(Executor other) {
    runner = other;
  }

  public void moveToOwnThread() {
    runner = thread;
  }

  public Future<?> schedule(Duration delay, Runnable action) {
    return thread.schedule(() -> execute(action), delay.toNanos(), TimeUnit.NANOSECONDS);
  }

  /** Returns a future that completes after {@code delay}. Completing it earlier cancels the timer. */
  public CompletableFuture<Void> delay(Duration delay) {
    var due = new CompletableFuture<Void>();
    var timer = schedule(delay, () -> due.complete(null));
    due.whenComplete((result, error) -> timer.cancel(false));
    return due;
  }

  /** Returns a future that succeeds when {@code future} has completed in any way, or after {@code limit}. */
  public CompletableFuture<Void> atMost(Duration limit, CompletableFuture<?> future) {
    if (future.isDone()) {
      return CompletableFuture.completedFuture(null);
    }
    var due = delay(limit);
    future.whenCompleteAsync((result, error) -> due.complete(null), this);
    return due;
  }

  /** Continues an action of the loop once {@code future} has succeeded: before any other action if it already has. */
  public void after(CompletableFuture<?> future, Runnable rest) {
    if (future.isDone()) {
      rest.run();
    } else {
      future.thenRunAsync(rest, this);
    }
  }

  private void wake() {
    if (!isAwake.compareAndSet(false, true)) {
      return;
    }
    try {
      runner.execute(this::drain);
    } catch (RejectedExecutionException ended) {
      // The client was closed during this call.
      thread.execute(this::drain);
    }
  }

  private void drain() {
    for (int count = 0; count < BATCH_MAX && !actions.isEmpty(); count++) {
      try {
        actions.remove().run();
      } catch (RuntimeException | Error error) {
        Log.later(Level.ERROR, "unexpected failure on the client's thread", error);
      }
    }
    isAwake.set(false);
    if (!actions.isEmpty()) {
      wake();
    }
  }
}
