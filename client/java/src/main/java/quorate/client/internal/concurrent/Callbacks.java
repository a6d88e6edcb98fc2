package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Map;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executor;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;

/**
 * Runs the application's code on a few threads. A callback that blocks gets its thread replaced, so that it delays
 * others only briefly. The queue has at most one entry for each handle, future and asynchronous call.
 */
final class Callbacks implements Executor {
  /** Runs the listeners of watches, and completes asynchronous calls. */
  static final Callbacks LISTENERS = new Callbacks("quorate-listener", 12, Duration.ofMillis(300));
  /** Reports grants and losses, which must not wait behind a flood of events. */
  static final Callbacks HOLDERS = new Callbacks("quorate-holder", 16, Duration.ofMillis(100));
  /** Beyond this many blocked callbacks, the others wait. */
  private static final int BLOCKED_MAX = 4096;

  private final int threads;
  private final Duration blockedAfter;
  private final ThreadPoolExecutor pool;
  /** When each busy thread counts as blocked. */
  private final Map<Thread, Deadline> running = new ConcurrentHashMap<>();
  private final AtomicBoolean isMonitored = new AtomicBoolean();

  private Callbacks(String name, int threads, Duration blockedAfter) {
    this.threads = threads;
    this.blockedAfter = blockedAfter;
    var queue = new LinkedBlockingQueue<Runnable>();
    pool = new ThreadPoolExecutor(threads, threads, 10, TimeUnit.SECONDS, queue, Task.daemons(name));
    pool.allowCoreThreadTimeOut(true);
  }

  @Override
  public void execute(Runnable callback) {
    pool.execute(() -> {
      running.put(Thread.currentThread(), Waits.after(blockedAfter));
      try {
        callback.run();
      } finally {
        running.remove(Thread.currentThread());
      }
    });
    monitor();
  }

  boolean ownsCurrentThread() {
    return running.containsKey(Thread.currentThread());
  }

  private void monitor() {
    if (isMonitored.compareAndSet(false, true)) {
      Waits.schedule(blockedAfter.dividedBy(2), this::resize);
    }
  }

  private void resize() {
    int blocked = (int) running.values().stream().filter(Deadline::isExpired).count();
    int size = threads + Math.min(blocked, BLOCKED_MAX);
    // The core size may never exceed the maximum.
    if (size > pool.getCorePoolSize()) {
      pool.setMaximumPoolSize(size);
      pool.setCorePoolSize(size);
    } else if (size < pool.getCorePoolSize()) {
      pool.setCorePoolSize(size);
      pool.setMaximumPoolSize(size);
    }
    isMonitored.set(false);
    if (blocked > 0 || !pool.getQueue().isEmpty()) {
      monitor();
    }
  }
}
