package quorate.client;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Arrays;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Errors;

/**
 * A candidate that runs a job whenever it leads, and campaigns again afterwards. Its jobs never overlap. It keeps the
 * leadership through a lost connection, loses it as any {@link Holding} does, and campaigns again in the next session.
 */
public final class LeaderLoop implements AutoCloseable {
  /** The time between two jobs, so that a job that ends at once does not flood the cluster. */
  private static final Duration PAUSE = Duration.ofSeconds(1);
  private static final Duration EXIT_CHECK_INTERVAL = Duration.ofMillis(100);

  /** The leader's work. */
  public interface Job {
    /**
     * Works on a thread of its own, which is interrupted when the leadership ends. Returning resigns.
     *
     * @throws Exception to resign. It is logged
     */
    void run(Lock leadership) throws Exception;
  }

  private final Reacquirer<Lock> reacquirer;
  /** Why the last job could not start, or null. */
  private volatile QuorateException startFailure;

  LeaderLoop(Calls calls, String path, Supplier<Lock> candidates, Job job) {
    reacquirer = new Reacquirer<>(calls, "the candidate of " + path, candidates,
        leadership -> startJob(path, leadership, job).thenCompose(returned -> calls.loop.delay(PAUSE)));
  }

  /** Returns whether this candidate leads. */
  public boolean isLeader() {
    return reacquirer.held().isPresent();
  }

  /** Returns the error from which the candidate is trying to recover. */
  public Optional<QuorateException> fault() {
    return reacquirer.fault().or(() -> Optional.ofNullable(startFailure));
  }

  /**
   * Leaves the election. A running job is interrupted, and the next leader starts once it has returned. This waits for
   * the job for at most the client's timeout, and for the release for half the TTL. In the job, it does not wait.
   */
  @Override
  public void close() {
    reacquirer.close();
  }

  private CompletableFuture<Void> startJob(String path, Lock leadership, Job job) {
    var returned = new CompletableFuture<Void>();
    Thread thread = Threads.daemons("quorate-leader").newThread(() -> {
      try {
        if (leadership.isValid()) {
          job.run(leadership);
        }
      } catch (Throwable error) {
        boolean isExpected = !leadership.isValid() && isCancellation(error);
        Log.LOGGER.log(isExpected ? Level.DEBUG : Level.ERROR, "the job of " + path + " failed", error);
      } finally {
        returned.complete(null);
        leadership.task.stop();
      }
    });
    var stopped = returned.copy();
    leadership.keepFor(thread, stopped);
    try {
      startFailure = null;
      thread.start();
    } catch (OutOfMemoryError noThread) {
      // Another candidate may be able to do the work.
      startFailure = new QuorateException(Kind.OVERLOADED, "cannot start a thread for the job of " + path, noThread);
      Log.later(Level.ERROR, "resigning, and campaigning again", startFailure);
      returned.complete(null);
      leadership.task.stop();
      return returned;
    }
    // An interrupt can block, for example while the job writes to a FileChannel on a hung disk.
    leadership.ended.thenRunAsync(() -> interrupt(thread, stopped), Callbacks.HOLDERS);
    return returned;
  }

  /** A job in {@code System.exit} never returns, and waits for the shutdown hook that closes its client. */
  private static void interrupt(Thread job, CompletableFuture<Void> stopped) {
    job.interrupt();
    while (!stopped.isDone() && Arrays.stream(job.getStackTrace()).noneMatch(LeaderLoop::isExit)) {
      Waits.awaitQuietly(EXIT_CHECK_INTERVAL, stopped);
    }
    stopped.complete(null);
  }

  private static boolean isExit(StackTraceElement frame) {
    return frame.getClassName().equals(Runtime.class.getName()) && frame.getMethodName().equals("exit");
  }

  private static boolean isCancellation(Throwable error) {
    return error instanceof InterruptedException || Errors.from(error).kind() == Kind.CANCELLED;
  }
}
