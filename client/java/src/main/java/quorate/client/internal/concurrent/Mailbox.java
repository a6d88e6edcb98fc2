package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.function.Supplier;

/** Runs the steps of one listener in order, on shared threads. Those who post steps limit its {@link #size}. */
final class Mailbox {
  private static final CompletableFuture<Void> DONE = CompletableFuture.completedFuture(null);
  /** Other listeners get the thread after this long. */
  private static final Duration TURN = Duration.ofMillis(2);
  private static final AtomicInteger TOTAL_SIZE = new AtomicInteger();

  /** Completes once the mailbox is closed and no step is running. */
  final CompletableFuture<Void> quiet = new CompletableFuture<>();
  private final Consumer<Throwable> onFailure;
  private final Queue<Supplier<CompletableFuture<?>>> steps = new ArrayDeque<>(0);
  private boolean isScheduled;
  private boolean isRunning;
  private boolean isClosed;

  Mailbox(Consumer<Throwable> onFailure) {
    this.onFailure = onFailure;
  }

  /** Returns the number of steps in all mailboxes. */
  static int totalSize() {
    return TOTAL_SIZE.get();
  }

  void post(Runnable step) {
    postWait(() -> {
      step.run();
      return DONE;
    });
  }

  /** Adds a step whose successors wait for the future that it returns, without taking a thread. */
  synchronized void postWait(Supplier<CompletableFuture<?>> step) {
    if (isClosed) {
      return;
    }
    steps.add(step);
    TOTAL_SIZE.incrementAndGet();
    if (!isScheduled) {
      isScheduled = true;
      Callbacks.LISTENERS.execute(this::drain);
    }
  }

  synchronized int size() {
    return steps.size();
  }

  synchronized boolean isClosed() {
    return isClosed;
  }

  /** Discards the steps that have not started. */
  synchronized void close() {
    isClosed = true;
    TOTAL_SIZE.addAndGet(-steps.size());
    steps.clear();
    if (!isRunning) {
      quiet.complete(null);
    }
  }

  private void drain() {
    Deadline end = Waits.after(TURN);
    for (var step = begin(); step != null; step = begin()) {
      CompletableFuture<?> done = DONE;
      try {
        done = step.get();
      } catch (Exception | Error error) {
        onFailure.accept(error);
      }
      finish();
      if (!done.isDone() || end.isExpired()) {
        done.whenCompleteAsync((result, error) -> drain(), Callbacks.LISTENERS);
        return;
      }
    }
  }

  private synchronized Supplier<CompletableFuture<?>> begin() {
    isScheduled = !steps.isEmpty();
    isRunning = isScheduled;
    if (isRunning) {
      TOTAL_SIZE.decrementAndGet();
    }
    return steps.poll();
  }

  private synchronized void finish() {
    isRunning = false;
    if (isClosed) {
      quiet.complete(null);
    }
  }
}
