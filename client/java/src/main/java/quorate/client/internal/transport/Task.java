package quorate.client.internal.transport;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Signal;
import quorate.client.internal.concurrent.Waits;

/** Starts, retries and ends the work of a long-lived handle. That work runs on the {@link Loop}. */
public final class Task {
  /** Completes when the task first works, and fails if it ends before that. */
  public final CompletableFuture<Void> established = new CompletableFuture<>();
  /** Completes after the task's clean-up: exceptionally if an error has ended it. */
  public final CompletableFuture<Void> finished = new CompletableFuture<>();
  /** The application's counterpart of {@link #finished}. */
  public final Signal ended = new Signal();
  /** The handle that the application has. */
  public final Object owner;

  private final Calls calls;
  private final String name;
  private volatile Runnable onStop;
  private volatile QuorateException fault;
  private int failures;

  public Task(Calls calls, Object owner, String name) {
    this.calls = calls;
    this.owner = owner;
    this.name = name;
  }

  /** Runs {@code first} on the loop. {@code onStop} runs on any thread, and must lead to {@link #finish}. */
  public void start(Runnable first, Runnable onStop) {
    this.onStop = onStop;
    calls.tasks.add(this);
    calls.loop.execute(first);
  }

  public boolean isStarted() {
    return onStop != null;
  }

  /** Waits until the task works. Otherwise stops it, because the caller gets no object to close. */
  public void awaitEstablished(Deadline deadline, Supplier<Optional<QuorateException>> lastError) {
    try {
      if (!Waits.await(deadline, established)) {
        throw lastError.get().orElse(new QuorateException(Kind.UNAVAILABLE, "timed out while starting " + name));
      }
    } catch (RuntimeException error) {
      stop();
      throw error instanceof QuorateException typed ? Errors.rethrown(typed) : error;
    }
  }

  public void succeeded() {
    fault = null;
    failures = 0;
    established.complete(null);
  }

  /** Records and logs a member's warning, which may be null. */
  public void warn(QuorateException warning) {
    fault = warning;
    if (warning != null) {
      calls.retryLog.report(name, warning);
    }
  }

  public void interrupted(QuorateException error) {
    fault = error;
  }

  /** Runs {@code retry} after a backoff, or passes a final error to {@code onFinal}. */
  public void failed(QuorateException error, Runnable retry, Consumer<QuorateException> onFinal) {
    if (Retries.isFinal(error, established.isDone() ? Retries.Phase.ESTABLISHED : Retries.Phase.CALLING)) {
      onFinal.accept(error);
      return;
    }
    retryLater(error, retry);
  }

  public void retryLater(QuorateException error, Runnable retry) {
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

  public Optional<QuorateException> fault() {
    QuorateException outage = finished.isDone() ? null : calls.connection.fault();
    return Optional.ofNullable(outage != null ? outage : fault);
  }

  public CompletableFuture<Void> stop() {
    onStop.run();
    return finished;
  }

  /** Ends the task, with {@code error} unless it is null. */
  public void finish(Throwable error) {
    if (finished.isDone()) {
      return;
    }
    calls.tasks.remove(this);
    fault = error == null ? null : Errors.from(error);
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
      Log.later(Level.WARNING, name + " has ended", error);
    }
    finished.completeExceptionally(error);
  }
}
