package quorate.client.internal.concurrent;

import io.grpc.Context;
import io.grpc.Deadline;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;

/** Waits that end as gRPC's blocking calls do: when the thread is interrupted, or its context is cancelled. */
public final class Waits {
  private Waits() {}

  public static Deadline after(Duration duration) {
    return Deadline.after(TimeUnit.NANOSECONDS.convert(duration), TimeUnit.NANOSECONDS);
  }

  public static Duration until(Deadline deadline) {
    return Duration.ofNanos(deadline.timeRemaining(TimeUnit.NANOSECONDS));
  }

  public static Deadline never() {
    return Deadline.after(Long.MAX_VALUE, TimeUnit.NANOSECONDS);
  }

  public static void checkCancelled() {
    if (Thread.currentThread().isInterrupted() || Context.current().isCancelled()) {
      throw new QuorateException(Kind.CANCELLED, "the wait was cancelled");
    }
  }

  /** Waits until a short-lived future has completed in any way. This is the cheapest wait, because it has no timer. */
  public static void await(CompletableFuture<?> future) {
    CompletableFuture<Void> done = future.handle((result, error) -> null);
    Context.CancellationListener listener = context -> done.complete(null);
    Context.current().addListener(listener, Runnable::run);
    try {
      done.get();
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    } catch (ExecutionException impossible) {
      throw new IllegalStateException(impossible);
    } finally {
      Context.current().removeListener(listener);
    }
    checkCancelled();
  }

  /** Returns whether any of the futures completes by the deadline, or throws the exception with which it fails. */
  public static boolean await(Deadline deadline, CompletableFuture<?>... futures) {
    if (futures.length == 1 && futures[0].isDone() && !futures[0].isCompletedExceptionally()) {
      checkCancelled();
      return true;
    }
    // The extra future detaches this wait from the others, which may live much longer.
    var abandoned = new CompletableFuture<Void>();
    CompletableFuture<?>[] all = Arrays.copyOf(futures, futures.length + 1);
    all[futures.length] = abandoned;
    Context.CancellationListener listener = context -> abandoned.complete(null);
    Context.current().addListener(listener, Runnable::run);
    try {
      CompletableFuture.anyOf(all).get(deadline.timeRemaining(TimeUnit.NANOSECONDS), TimeUnit.NANOSECONDS);
    } catch (TimeoutException timeout) {
      return false;
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    } catch (ExecutionException failure) {
      throw failure.getCause() instanceof RuntimeException cause ? cause : new IllegalStateException(failure);
    } finally {
      Context.current().removeListener(listener);
      abandoned.complete(null);
    }
    checkCancelled();
    return true;
  }

  /** Waits for a clean-up, which neither a cancellation nor its own failure may turn into an exception. */
  public static void awaitQuietly(Duration limit, CompletableFuture<?> future) {
    Deadline deadline = after(limit);
    boolean wasInterrupted = false;
    while (!future.isDone()) {
      try {
        future.get(deadline.timeRemaining(TimeUnit.NANOSECONDS), TimeUnit.NANOSECONDS);
      } catch (InterruptedException interrupted) {
        wasInterrupted = true;
      } catch (ExecutionException | TimeoutException over) {
        break;
      }
    }
    if (wasInterrupted) {
      Thread.currentThread().interrupt();
    }
  }

  public static CompletableFuture<Void> all(List<? extends CompletableFuture<?>> futures) {
    return CompletableFuture.allOf(futures.toArray(CompletableFuture<?>[]::new));
  }

  /** Runs a short action on the JDK's timer thread. */
  public static void schedule(Duration delay, Runnable action) {
    CompletableFuture.delayedExecutor(delay.toNanos(), TimeUnit.NANOSECONDS, Runnable::run).execute(action);
  }
}
