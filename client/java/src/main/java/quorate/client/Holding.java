package quorate.client;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import quorate.client.v1.Guard;

/**
 * A lock, an ephemeral node or a shard. If renewals fail, it is lost before the cluster can give it to another client,
 * and then stays lost. A process can pause after any check, so protect writes with {@link Transaction#guard} or the
 * {@link #token}.
 */
public abstract sealed class Holding permits LeasedNode, Shard {
  /** The library's own counterpart of {@link #lost}. Any thread may complete it. */
  final CompletableFuture<Void> ended = new CompletableFuture<>();
  private final Signal lost = new Signal(Callbacks.HOLDERS, this::remaining);
  /** Null until the grant. */
  private volatile Validity validity;

  Holding() {}

  /** Returns the fencing token, which is greater than that of every earlier holder. */
  public abstract long token();

  /** Returns whether this is still held. It reads the clock, and so is correct even right after a pause. */
  public final boolean isValid() {
    return !remaining().isZero();
  }

  /** Returns how long this is held without a further renewal, or zero if it is lost. */
  public final Duration remaining() {
    if (lost.hasFired() || validity == null) {
      return Duration.ZERO;
    }
    Duration remaining = validity.remaining();
    if (remaining.isZero()) {
      end();
    }
    return remaining;
  }

  /**
   * Returns a future that completes when this is lost or released. It is done as soon as {@link #isValid} is false, and
   * polling it takes bounded memory. After 64 polls the future can be shared, so cancel only its {@code copy()}.
   */
  public final CompletableFuture<Void> lost() {
    return lost.future();
  }

  abstract Guard guard();

  final void begin(Validity period) {
    validity = period;
    period.add(this);
    ended.thenRun(() -> period.remove(this));
  }

  /** Does the part of {@link #end} that the application sees. */
  final CompletableFuture<Void> reportLoss() {
    return lost.fire(null);
  }

  /** Ends the holding. The result completes when the callbacks of {@link #lost} have returned. */
  final CompletableFuture<Void> end() {
    var reported = reportLoss();
    ended.complete(null);
    return reported;
  }
}
