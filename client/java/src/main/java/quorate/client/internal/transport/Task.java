package quorate.client;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.ThreadFactory;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;

/** The life of a long-lived object, and its recovery from errors. Its work runs on the {@link Loop}. */
final class Task {
  static final System.Logger LOG = System.getLogger("quorate");
  /** For blocking work, such as reading files. Idle threads end by themselves, so the pool needs no shutdown. */
  static final Executor THREADS = Executors.newCachedThreadPool(daemons("quorate"));

  /** Completes when the task first works, and fails if it ends before that. */
  final CompletableFuture<Void> established = new CompletableFuture<>();
  /** Completes after the task's clean-up: exceptionally if an error has ended it. */
  final CompletableFuture<Void> finished = new CompletableFuture<>();
  /** The application's counterpart of {@link #finished}. */
  final Signal ended = new Signal();
  /** The handle that the application has. */
  final Object owner;

  private final Calls calls;
  private final String name;
  private volatile Runnable onStop;
  private volatile QuorateException fault;
  private int failures;

  Task(Calls calls, Object owner, String name) {
    this.calls = calls;
    this.owner = owner;
    this.name = name;
  }

  static ThreadFactory daemons(String name) {
    return work -> {
      var thread = new Thread(work, name);
      thread.setDaemon(true);
      return thread;
    };
  }

  /** Runs {@code first} on the loop. {@code onStop} runs on any thread, and must lead to {@link #finish}. */
  void start(Runnable first, Runnable onStop) {
    this.onStop = onStop;
    calls.tasks.add(this);
    calls.loop.execute(first);
  }

  boolean isStarted() {
    return onStop != null;
  }

  void awaitEstablished(Deadline deadline) {
    awaitEstablished(deadline, this::fault);
  }

  /** Waits until the task works. Otherwise stops it, because the caller gets no object to close. */
  void awaitEstablished(Deadline deadline, Supplier<Optional<QuorateException>> obstacle) {
    try {
      if (!Waits.await(deadline, established)) {
        throw obstacle.get().orElse(new QuorateException(Kind.UNAVAILABLE, "timed out while starting " + name));
      }
    } catch (RuntimeException error) {
      stop();
      throw error instanceof QuorateException typed ? typed.rethrown() : error;
    }
  }

  void succeeded() {
    fault = null;
    failures = 0;
    established.complete(null);
  }

  void interrupted(QuorateException error) {
    fault = error;
  }

  /** Runs {@code retry} after a backoff, or passes a final error to {@code onFinal}. */
  void failed(QuorateException error, Runnable retry, Consumer<QuorateException> onFinal) {
    if (Retries.isFinal(error, established.isDone() ? Retries.Phase.ESTABLISHED : Retries.Phase.CALLING)) {
      onFinal.accept(error);
      return;
    }
    retryLater(error, retry);
  }

  void retryLater(QuorateException error, Runnable retry) {
    // A single failure is routine, as when a member restarts.
    if (failures > 0) {
      calls.retryLog.report(name + " is interrupted, and keeps trying", error);
    }
    fault = error;
    calls.connection.backOff(failures++, () -> {
      if (!finished.isDone()) {
        retry.run();
      }
    });
  }

  Optional<QuorateException> fault() {
    QuorateException outage = finished.isDone() ? null : calls.connection.fault();
    return Optional.ofNullable(outage != null ? outage : fault);
  }

  CompletableFuture<Void> stop() {
    onStop.run();
    return finished;
  }

  /** Ends the task, with {@code error} unless it is null. */
  void finish(Throwable error) {
    if (finished.isDone()) {
      return;
    }
    calls.tasks.remove(this);
    ended.fire(error);
    if (error == null) {
      if (!established.isDone()) {
        established.completeExceptionally(new QuorateException(Kind.CANCELLED, name + " is closed"));
      }
      finished.complete(null);
      return;
    }
    // Before the task is established, its caller gets the error.
    if (!established.completeExceptionally(error)) {
      Callbacks.LISTENERS.execute(() -> LOG.log(Level.WARNING, name + " has ended", error));
    }
    finished.completeExceptionally(error);
  }
}
