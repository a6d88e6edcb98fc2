package quorate.client.internal.concurrent;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.Deque;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/**
 * Hands out futures for something that happens once. Each callback gets a future of its own, so that a slow one delays
 * no other. Once many are pending, a future without callbacks is handed out again, so that polling takes bounded
 * memory.
 */
public final class Signal {
  /** How many futures one call inspects for reuse. */
  private static final int SEARCH_MAX = 64;

  /** Up to this many pending futures, each caller gets its own, because a shared one cannot be cancelled. */
  private static final int PRIVATE_MAX = 64;

  /** The progress of callbacks: when all of them have got a thread, and when all have returned. */
  public record Delivery(CompletableFuture<Void> started, CompletableFuture<Void> returned) {
    /** Returns a future that completes once the callbacks have returned, or have all run for {@code limit}. */
    public CompletableFuture<Void> within(Duration limit, Loop loop) {
      return started.thenCompose(running -> loop.atMost(limit, returned));
    }
  }

  private final Executor executor;
  private final Runnable refresh;
  private final Deque<View> views = new ArrayDeque<>(0);
  private volatile Delivery delivered;
  private Throwable failure;

  /** {@code refresh} runs before each query, and fires the signal if it is overdue. */
  public Signal(Executor executor, Runnable refresh) {
    this.executor = executor;
    this.refresh = refresh;
  }

  public Signal() {
    this(Callbacks.LISTENERS, () -> {});
  }

  public CompletableFuture<Void> future() {
    refresh.run();
    return view(true);
  }

  public boolean hasFired() {
    return delivered != null;
  }

  /** Completes the futures, with {@code error} unless it is null. */
  public synchronized Delivery fire(Throwable error) {
    if (delivered != null) {
      return delivered;
    }
    failure = error;
    var each = views.stream().map(view -> new Delivery(new CompletableFuture<>(), new CompletableFuture<>())).toList();
    var started = Waits.all(each.stream().map(Delivery::started).toList());
    delivered = new Delivery(started, Waits.all(each.stream().map(Delivery::returned).toList()));
    for (Delivery delivery : each) {
      View view = views.remove();
      executor.execute(() -> {
        delivery.started().complete(null);
        view.settle();
        delivery.returned().complete(null);
      });
    }
    return delivered;
  }

  private synchronized View view(boolean mayShare) {
    for (int left = Math.min(views.size(), SEARCH_MAX); left > 0; left--) {
      View view = views.remove();
      if (view.isSettled()) {
        continue;
      }
      views.add(view);
      if (mayShare && views.size() >= PRIVATE_MAX && view.getNumberOfDependents() == 0) {
        view.isShared = true;
        return view;
      }
    }
    var view = new View();
    if (hasFired()) {
      view.settle();
    } else {
      views.add(view);
    }
    return view;
  }

  /** A future that one caller cannot complete for another, which would hide the real event. */
  private final class View extends CompletableFuture<Void> {
    private volatile boolean isShared;

    @Override
    public boolean isDone() {
      refresh.run();
      // Callbacks must not run on the thread that merely asks.
      if (hasFired() && getNumberOfDependents() == 0) {
        settle();
      }
      return hasFired() || isSettled();
    }

    @Override
    public Void get(long timeout, TimeUnit unit) throws InterruptedException, ExecutionException, TimeoutException {
      return isDone() ? get() : super.get(timeout, unit);
    }

    @Override
    public boolean cancel(boolean mayInterrupt) {
      return !isShared && super.cancel(mayInterrupt);
    }

    @Override
    public boolean complete(Void value) {
      return !isShared && super.complete(value);
    }

    @Override
    public boolean completeExceptionally(Throwable error) {
      return !isShared && super.completeExceptionally(error);
    }

    @Override
    public CompletableFuture<Void> orTimeout(long timeout, TimeUnit unit) {
      synchronized (Signal.this) {
        return isShared ? view(false).orTimeout(timeout, unit) : super.orTimeout(timeout, unit);
      }
    }

    @Override
    public CompletableFuture<Void> completeOnTimeout(Void value, long timeout, TimeUnit unit) {
      synchronized (Signal.this) {
        if (isShared) {
          return view(false).completeOnTimeout(value, timeout, unit);
        }
        return super.completeOnTimeout(value, timeout, unit);
      }
    }

    boolean isSettled() {
      return super.isDone();
    }

    void settle() {
      if (failure == null) {
        super.complete(null);
      } else {
        super.completeExceptionally(new CompletionException(failure));
      }
    }
  }
}
