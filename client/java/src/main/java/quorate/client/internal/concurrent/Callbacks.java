package quorate.client.internal.concurrent;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Executor;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;

/**
 * Runs the application's code. Before a worker starts a callback, it recruits another worker for the rest of the queue.
 * Beyond the first few, a recruit starts only if callbacks have all but stopped completing. So a callback that blocks
 * stalls no other, while short ones share a few threads however many are queued.
 *
 * <p>The queue has at most one entry for each handle, future and asynchronous call.
 */
public final class Callbacks implements Executor {
  /** Beyond this many running callbacks of one kind, the others wait. */
  private static final int WORKERS_MAX = 4096;
  /** More workers would only compete for the processors, or for whatever the callbacks share. */
  private static final int USUAL_WORKERS = 12;
  /** The usual workers count as blocked unless they complete a callback each in this time, on average. */
  private static final Duration BLOCKED_AFTER = Duration.ofMillis(300);
  private static final ThreadLocal<Callbacks> CURRENT = new ThreadLocal<>();

  /** Reports grants and losses, which are too urgent to wait for any other callback. */
  public static final Callbacks HOLDERS = new Callbacks("quorate-holder", WORKERS_MAX);
  public static final Callbacks LISTENERS = new Callbacks("quorate-listener", USUAL_WORKERS);
  private static final Callbacks RESULTS = new Callbacks("quorate-result", USUAL_WORKERS);
  private static int openClients;

  private final ThreadPoolExecutor threads;
  private final int usualWorkers;
  private final Queue<Runnable> queue = new ConcurrentLinkedQueue<>();
  private final AtomicInteger workers = new AtomicInteger();
  private final AtomicLong completed = new AtomicLong();
  /** There is one recruit at a time, and only it uses the next fields. */
  private final AtomicBoolean isRecruiting = new AtomicBoolean();
  /** How many further recruits may start without waiting. */
  private int vacancies;
  /** The number of vacancies since a callback last completed, and the value of {@link #completed} at that time. */
  private int vacanciesInStall;
  private long completedAtStall;
  /** The recruit that is waiting for a vacancy, or null. */
  private volatile Thread waiting;

  private Callbacks(String name, int usualWorkers) {
    threads = Threads.onDemand(name);
    this.usualWorkers = usualWorkers;
  }

  /** Keeps a thread each for losses, for listeners and logs, and for retries, in case no other can be started later. */
  public static synchronized void reserveThreads() {
    Waits.schedule(Duration.ZERO, () -> {});
    for (Callbacks kind : List.of(HOLDERS, LISTENERS)) {
      kind.threads.setCorePoolSize(1);
      kind.threads.prestartCoreThread();
    }
    openClients++;
  }

  /** Undoes one call of {@link #reserveThreads}. */
  public static synchronized void releaseThreads() {
    if (--openClients == 0) {
      HOLDERS.threads.setCorePoolSize(0);
      LISTENERS.threads.setCorePoolSize(0);
    }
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
      Threads.startWhenPossible(threads, this::work);
    }
  }

  private void work() {
    CURRENT.set(this);
    awaitVacancy();
    workers.incrementAndGet();
    isRecruiting.set(false);
    try {
      for (Runnable callback = queue.poll(); callback != null; callback = queue.poll()) {
        recruit();
        runGuarded(callback);
        completed.incrementAndGet();
        // An interrupt that a callback has left behind would cancel the calls of the next one.
        Thread.interrupted();
      }
    } finally {
      workers.decrementAndGet();
      // The queue is empty, so the recruit can take this worker's place.
      LockSupport.unpark(waiting);
      recruit();
    }
  }

  private void awaitVacancy() {
    // Vacancies lapse as soon as callbacks complete again.
    if (completed.get() - completedAtStall >= usualWorkers) {
      vacancies = 0;
    }
    waiting = Thread.currentThread();
    while (vacancies == 0 && isCrowded()) {
      long before = completed.get();
      Deadline end = Waits.after(BLOCKED_AFTER);
      while (!end.isExpired() && isCrowded()) {
        LockSupport.parkNanos(end.timeRemaining(TimeUnit.NANOSECONDS));
      }
      if (end.isExpired()) {
        openVacancies(completed.get() - before);
      }
    }
    waiting = null;
    vacancies = Math.max(0, vacancies - 1);
  }

  private boolean isCrowded() {
    return workers.get() >= usualWorkers && !queue.isEmpty();
  }

  /** Replaces the blocked workers. Their number doubles while nothing completes, since thousands may be blocked. */
  private void openVacancies(long completedInInterval) {
    if (completed.get() != completedAtStall) {
      completedAtStall = completed.get();
      vacanciesInStall = 0;
    }
    vacancies = (int) Math.max(usualWorkers - completedInInterval, vacanciesInStall);
    vacanciesInStall += vacancies;
  }
}
