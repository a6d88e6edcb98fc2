package quorate.client;

import java.time.Duration;

/**
 * Decides when to send a heartbeat, and when a silent member counts as failed. One heartbeat is in flight at a time,
 * and a handshake counts as one. It has no I/O and no clock.
 */
final class Heartbeats {
  /** A connection that delivers this much while a heartbeat waits is busy, and not dead. */
  private static final int BUSY_BYTES = 16 << 10;
  private static final int DOUBLINGS_MAX = 4;

  private long intervalNanos;
  private long timeoutNanos;
  /** Each timeout doubles the next one, or a slow network would never be waited for. */
  private int doublings;
  private boolean isWaiting;
  private long sent;
  private long lastProgress;
  private long bytesAtProgress;

  Heartbeats(Duration ttl) {
    setTtl(ttl);
  }

  /** A lease must outlast the detection of a fault, an election and a new connection. */
  static Duration timeoutFor(Duration ttl) {
    return Duration.ofMillis(Math.max(1000, Math.min(ttl.toMillis() / 5, 8000)));
  }

  void setTtl(Duration ttl) {
    timeoutNanos = timeoutFor(ttl).toNanos();
    intervalNanos = Math.min(ttl.toNanos() / 10, Duration.ofSeconds(2).toNanos());
  }

  boolean isDue(long now) {
    return !isWaiting && now - sent >= intervalNanos;
  }

  boolean isLate(long now) {
    return isWaiting && now - sent >= intervalNanos;
  }

  void onSent(long now, long receivedBytes) {
    isWaiting = true;
    sent = now;
    lastProgress = now;
    bytesAtProgress = receivedBytes;
  }

  /** Returns when the heartbeat was sent. The cluster's timer cannot have started earlier. */
  long onAnswered() {
    isWaiting = false;
    return sent;
  }

  /** Returns to the short timeout if the last heartbeat has shown that it suffices. */
  void onRoundTrip(long now) {
    if (now - sent < timeoutNanos / 2) {
      doublings = 0;
    }
  }

  /** Records the reply to a write, which shows that the heartbeat merely waits behind requests. */
  void onProgress(long now) {
    lastProgress = now;
  }

  /** Records that the client itself did not run, as during a garbage collection. An answer may be waiting unread. */
  void onPaused(long now, long pauseNanos) {
    lastProgress += Math.min(pauseNanos, now - lastProgress);
  }

  /** Returns whether the connection must be replaced. */
  boolean checkTimeout(long now, long receivedBytes) {
    // On a slow link, the answer waits behind a large response, which would do the same on any new connection.
    if (receivedBytes - bytesAtProgress >= BUSY_BYTES) {
      lastProgress = now;
      bytesAtProgress = receivedBytes;
    }
    if (!isWaiting || now - lastProgress < timeoutNanos << doublings) {
      return false;
    }
    doublings = Math.min(doublings + 1, DOUBLINGS_MAX);
    return true;
  }
}
