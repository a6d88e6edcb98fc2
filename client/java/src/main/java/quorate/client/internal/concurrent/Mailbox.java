package quorate.client.internal.concurrent;

import java.util.ArrayDeque;
import java.util.Queue;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicLong;

/** Runs the steps of one listener in order, as {@link Callbacks}. Its producer pauses while it {@link #isFull}. */
public final class Mailbox {
  private static final int STEP_OVERHEAD_BYTES = 1 << 10;
  private static final int BYTES_MAX = 16 << 20;
  /** While all mailboxes together hold this much, each is full early. */
  private static final int TOTAL_BYTES_MAX = 128 << 20;
  private static final int REDUCED_BYTES_MAX = 16 << 10;
  private static final AtomicLong TOTAL_BYTES = new AtomicLong();

  private record Step(Runnable action, long bytes) {}

  /** Completes once the mailbox is closed and no step is running. */
  public final CompletableFuture<Void> quiet = new CompletableFuture<>();
  private final Queue<Step> steps = new ArrayDeque<>(0);
  private long bytes;
  private boolean isScheduled;
  private boolean isClosed;

  public void post(Runnable action) {
    post(0, action);
  }

  /** Adds a step that keeps {@code dataBytes} in memory until it has run. */
  public synchronized void post(long dataBytes, Runnable action) {
    if (isClosed) {
      return;
    }
    var step = new Step(action, dataBytes + STEP_OVERHEAD_BYTES);
    steps.add(step);
    count(step.bytes());
    if (!isScheduled) {
      isScheduled = true;
      Callbacks.LISTENERS.execute(this::drain);
    }
  }

  /** Runs a new mailbox's first step on this thread, and passes on its exception. Later steps wait for it. */
  public void runFirst(Runnable action) {
    synchronized (this) {
      isScheduled = true;
    }
    try {
      action.run();
    } finally {
      Callbacks.LISTENERS.execute(this::drain);
    }
  }

  public synchronized boolean isFull() {
    return bytes >= (TOTAL_BYTES.get() < TOTAL_BYTES_MAX ? BYTES_MAX : REDUCED_BYTES_MAX);
  }

  public synchronized boolean isClosed() {
    return isClosed;
  }

  /** Discards the steps that have not started. Returns false if the mailbox was closed before. */
  public synchronized boolean close() {
    boolean wasOpen = !isClosed;
    isClosed = true;
    count(-bytes);
    steps.clear();
    if (!isScheduled) {
      quiet.complete(null);
    }
    return wasOpen;
  }

  private void drain() {
    for (Step step = next(); step != null; step = next()) {
      Callbacks.runGuarded(step.action());
      Thread.interrupted();
    }
  }

  private synchronized Step next() {
    Step step = steps.poll();
    isScheduled = step != null;
    if (step != null) {
      count(-step.bytes());
    } else if (isClosed) {
      quiet.complete(null);
    }
    return step;
  }

  private void count(long change) {
    bytes += change;
    TOTAL_BYTES.addAndGet(change);
  }
}
