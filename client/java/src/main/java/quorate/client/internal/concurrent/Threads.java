package quorate.client.internal.concurrent;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/**
 * The threads that all clients of a process share. Idle ones end, so the pools need no shutdown. A process can be at
 * its limit of threads, in which case starting one throws an {@link OutOfMemoryError}.
 */
public final class Threads {
  private static final Duration IDLE_TIMEOUT = Duration.ofSeconds(3);
  private static final Duration RETRY_INTERVAL = Duration.ofMillis(200);
  private static final Duration LOG_INTERVAL = Duration.ofSeconds(10);
  private static final Executor POOL = onDemand("quorate");

  /** For the library's own blocking work, such as name lookups. Work that gets no thread waits for one. */
  public static final Executor BLOCKING = work -> startWhenPossible(POOL, work);
  /** For the brief work that keeps a session, such as reading a file. Work that gets no thread runs on the caller's. */
  public static final Executor URGENT = work -> {
    try {
      POOL.execute(work);
    } catch (OutOfMemoryError noThread) {
      work.run();
    }
  };

  private static volatile Deadline quietUntil = Waits.after(Duration.ZERO);

  private Threads() {}

  public static ThreadFactory daemons(String name) {
    return work -> {
      var thread = new Thread(work, name);
      thread.setDaemon(true);
      return thread;
    };
  }

  static ThreadPoolExecutor onDemand(String name) {
    long idle = IDLE_TIMEOUT.toSeconds();
    var handOver = new SynchronousQueue<Runnable>();
    return new ThreadPoolExecutor(0, Integer.MAX_VALUE, idle, TimeUnit.SECONDS, handOver, daemons(name));
  }

  /** Keeps trying on the JDK's timer thread, which {@link Callbacks#reserveThreads} has started. */
  static void startWhenPossible(Executor pool, Runnable work) {
    try {
      pool.execute(work);
    } catch (OutOfMemoryError noThread) {
      Waits.schedule(RETRY_INTERVAL, () -> startWhenPossible(pool, work));
      if (quietUntil.isExpired()) {
        quietUntil = Waits.after(LOG_INTERVAL);
        Log.later(Level.WARNING, "cannot start a thread, so callbacks and routing tables are delayed", noThread);
      }
    }
  }
}
