package quorate.client.internal.routing;

import java.util.concurrent.Executor;
import java.util.concurrent.atomic.AtomicBoolean;

/** Submits an action to an executor, unless an earlier submission has not started yet. */
final class Coalesced implements Runnable {
  private final Executor executor;
  private final Runnable action;
  private final AtomicBoolean isQueued = new AtomicBoolean();

  Coalesced(Executor executor, Runnable action) {
    this.executor = executor;
    this.action = action;
  }

  @Override
  public void run() {
    if (!isQueued.getAndSet(true)) {
      executor.execute(() -> {
        isQueued.set(false);
        action.run();
      });
    }
  }
}
