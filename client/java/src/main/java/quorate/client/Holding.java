package quorate.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Signal;
import quorate.client.internal.session.Session;
import quorate.client.v1.Guard;

/**
 * A lock, a delivery, an ephemeral node or a shard, which the client's session holds. It outlasts a lost connection. If
 * no member has renewed the session for 39/40 of the TTL, it is lost, before the cluster can give it to another client,
 * and then stays lost. A process can pause after any check, so protect writes with {@link Transaction#guard} or the
 * {@link #token}.
 */
public abstract sealed class Holding permits LeasedNode, Shard {
  /** The library's own counterpart of {@link #lost}. Any thread may complete it. */
  final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final Signal lost = new Signal(Callbacks.HOLDERS, this::remaining);
  /** Null until the grant. */
  private volatile Session holder;

  Holding() {}

  /** Returns the fencing token, which is greater than that of every earlier holder. */
  public abstract long token();

  /** Returns whether this is still held. It reads the clock, and so is correct even right after a pause. */
  public final boolean isValid() {
    return !remaining().isZero();
  }

  /** Returns how long this is held without a further renewal, or zero if it is lost. */
  public final Duration remaining() {
    if (holder == null) {
      return Duration.ZERO;
    }
    // In this order, the validity of a later session never counts.
    Duration remaining = holder.remaining();
    if (remaining.isZero()) {
      end();
    }
    return lost.hasFired() ? Duration.ZERO : remaining;
  }

  /**
   * Returns a future that completes when this is lost or released. It is done as soon as {@link #isValid} is false, and
   * polling it takes bounded memory. After 64 polls the future can be shared, so cancel only its {@code copy()}.
   */
  public final CompletableFuture<Void> lost() {
    return lost.future();
  }

  abstract Guard guard();

  final void begin(Session session) {
    holder = session;
  }

  /** Ends the holding, and returns the progress of the callbacks of {@link #lost}. */
  final Signal.Delivery end() {
    Signal.Delivery delivery = lost.fire(null);
    ended.complete(null);
    return delivery;
  }
}
