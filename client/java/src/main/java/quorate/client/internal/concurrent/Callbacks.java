package quorate.client.internal.concurrent;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.locks.LockSupport;

/**
 * Runs the application's code. Before a worker starts a callback, it recruits another worker for the rest of the queue.
 * So no callback waits for another to return, while short callbacks still share a few threads.
 *
 * <p>The queue has at most one entry for each handle, future and asynchronous call.
 */
public final class Callbacks implements Executor {
  /** Beyond this many running callbacks of one kind, the others wait. */
  private static final int WORKERS_MAX = 4096;
  /** A flood of events would start many workers that only compete for the processors, so their growth is paced. */
  private static final int UNPACED_WORKERS = 4;
  private static final Duration PACE = Duration.ofMillis(1);
  private static final ThreadLocal<Callbacks> CURRENT = new ThreadLocal<>();

  /** Reports grants and losses, which are urgent. */
  public static final Callbacks HOLDERS = new Callbacks("quorate-holder", WORKERS_MAX);
  public static final Callbacks LISTENERS = new Callbacks("quorate-listener", UNPACED_WORKERS);
  private static final Callbacks RESULTS = new Callbacks("quorate-result", UNPACED_WORKERS);

  private final Executor threads;
  private final int unpacedWorkers;
  private final Queue<Runnable> queue = new ConcurrentLinkedQueue<>();
  private final AtomicInteger workers = new AtomicInteger();
  private final AtomicBoolean isRecruiting = new AtomicBoolean();
  /** The new worker that is waiting out its pace, or null. */
  private volatile Thread paced;

  private Callbacks(String name, int unpacedWorkers) {
    threads = Threads.onDemand(name);
    this.unpacedWorkers = unpacedWorkers;
  }

  /** Returns where to complete this thread's asynchronous call: never in the queue that the caller may be blocking. */
  public static Executor forResult() {
    return RESULTS.ownsCurrentThread() ? LISTENERS : RESULTS;
  }

  /** Calls the application on this thread, and logs whatever it throws. */
  public static void runGuarded(Runnable callback) {
    try {
      callback.run();
    } catch (Throwable error) {
      Log.LOGGER.log(Level.ERROR, "a callback has failed", error);
    }
  }

  @Override
  public void execute(Runnable callback) {
    queue.add(callback);
    recruit();
  }

  public boolean ownsCurrentThread() {
    return CURRENT.get() == this;
  }

  private void recruit() {
    if (!queue.isEmpty() && workers.get() < WORKERS_MAX && isRecruiting.compareAndSet(false, true)) {
      try {
        threads.execute(this::work);
      } catch (OutOfMemoryError noThread) {
        // The session must go on. A running worker takes the queue, or the next callback tries again.
        isRecruiting.set(false);
      }
    }
  }

  private void work() {
    CURRENT.set(this);
    if (workers.incrementAndGet() > unpacedWorkers) {
      paced = Thread.currentThread();
      LockSupport.parkNanos(PACE.toNanos());
      paced = null;
    }
    isRecruiting.set(false);
    try {
      for (Runnable callback = queue.poll(); callback != null; callback = queue.poll()) {
        recruit();
        runGuarded(callback);
        // An interrupt that a callback has left behind would cancel the calls of the next one.
        Thread.interrupted();
      }
    } finally {
      workers.decrementAndGet();
      // The flood is over, so the next callback need not wait for the pace.
      LockSupport.unpark(paced);
      recruit();
    }
  }
}
