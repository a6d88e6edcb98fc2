package quorate.client;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;

/** A candidate that runs a job whenever it leads, and campaigns again afterwards. Its jobs never overlap. */
public final class LeaderLoop implements AutoCloseable {
  /** The time between two terms, so that a job that ends at once does not flood the cluster. */
  private static final Duration PAUSE = Duration.ofSeconds(1);

  /** The leader's work. */
  public interface Job {
    /**
     * Works for one term, on a thread of its own, which is interrupted when the leadership ends. Returning resigns. So
     * does an exception, which is logged.
     */
    void run(Lock leadership) throws Exception;
  }

  private final Keeper<Lock> keeper;

  LeaderLoop(Calls calls, String path, Supplier<Lock> candidates, Job job) {
    keeper = new Keeper<>(calls, "the candidate of " + path, candidates,
        leadership -> startTerm(path, leadership, job).thenCompose(returned -> calls.loop.delay(PAUSE)));
  }

  /** Returns whether this candidate leads. */
  public boolean isLeader() {
    return keeper.held().isPresent();
  }

  /** Returns the error from which the candidate is trying to recover. */
  public Optional<QuorateException> fault() {
    return keeper.fault();
  }

  /**
   * Leaves the election. A running job is interrupted, and the next leader starts once it has returned. This waits for
   * the job for at most the client's timeout, and for the release for half the TTL. In the job, it does not wait.
   */
  @Override
  public void close() {
    keeper.close();
  }

  private static CompletableFuture<Void> startTerm(String path, Lock leadership, Job job) {
    var returned = new CompletableFuture<Void>();
    Thread thread = Task.daemons("quorate-leader").newThread(() -> {
      try {
        if (leadership.isValid()) {
          job.run(leadership);
        }
      } catch (Exception error) {
        Task.LOG.log(leadership.isValid() ? Level.ERROR : Level.DEBUG, "the job of " + path + " failed", error);
      } finally {
        returned.complete(null);
        leadership.task.stop();
      }
    });
    leadership.keepFor(thread, returned);
    thread.start();
    leadership.ended.thenRun(thread::interrupt);
    return returned;
  }
}
