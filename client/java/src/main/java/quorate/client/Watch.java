package quorate.client;

import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.transport.Subscription;

/**
 * A subscription to changes. It outlives the connection and the session: during an outage it has a {@link #fault}, and
 * afterwards it reports what it has missed.
 *
 * <p>The listener gets one event at a time, and may block or call the client. It ends the watch by throwing a
 * {@link RuntimeException}. Any other {@link Throwable} is logged, and costs only that event.
 */
public final class Watch implements AutoCloseable {
  private final Subscription subscription;

  Watch(Subscription subscription) {
    this.subscription = subscription;
  }

  /**
   * Returns a future that completes once the watch is closed and its listener has returned. It fails with
   * {@link Kind#WATCH_GAP} if changes were missed, or with the exception that the listener has thrown.
   */
  public CompletableFuture<Void> ended() {
    return subscription.task.ended.future();
  }

  /** Returns the error from which the watch is trying to recover, or that has ended it. */
  public Optional<QuorateException> fault() {
    return subscription.task.fault();
  }

  /** Ends the watch, without waiting for a listener that is running. */
  @Override
  public void close() {
    subscription.close();
  }
}
