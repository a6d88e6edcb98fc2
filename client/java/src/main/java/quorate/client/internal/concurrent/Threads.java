package quorate.client.internal.concurrent;

import java.util.concurrent.Executor;
import java.util.concurrent.SynchronousQueue;
import java.util.concurrent.ThreadFactory;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;

/** The threads that all clients of a process share. */
public final class Threads {
  /** For the library's own blocking work, such as name lookups. Idle threads end, so the pool needs no shutdown. */
  public static final Executor BLOCKING = onDemand("quorate");

  private Threads() {}

  public static ThreadFactory daemons(String name) {
    return work -> {
      var thread = new Thread(work, name);
      thread.setDaemon(true);
      return thread;
    };
  }

  static Executor onDemand(String name) {
    return new ThreadPoolExecutor(0, Integer.MAX_VALUE, 3, TimeUnit.SECONDS, new SynchronousQueue<>(), daemons(name));
  }
}
