package quorate.client.internal.transport;

import java.time.Duration;
import java.util.Arrays;
import java.util.function.LongUnaryOperator;

/**
 * Decides when to probe which member, and when to move the stream, by the rule in docs/reference/session-protocol.md.
 * It has neither I/O nor a clock, and its times are nanoseconds. A member has at most one probe in flight.
 */
public final class Failover {
  /** How late a response may be before the client sends a heartbeat. It is also the least timeout. */
  public static final long RESPONSE_DELAY_MAX = Duration.ofMillis(400).toNanos();
  /** A connection that delivers this much without completing a frame is carrying a large one. */
  public static final int LARGE_FRAME_BYTES = 16 << 10;
  /** How long a probe may take, and how long spare connections outlast the last probe. */
  static final Duration PROBE_TIMEOUT = Duration.ofSeconds(10);
  /** Later than any time, and small enough to add a duration to. */
  static final long NEVER = Long.MAX_VALUE / 2;
  private static final int TIMEOUTS_PER_TTL = 5;
  private static final long TIMEOUT_MAX = Duration.ofSeconds(2).toNanos();
  /** A single address counts as this many members, because it may be a proxy that leads to any of them. */
  private static final int MEMBERS_BEHIND_ADDRESS = 6;
  /** Limits how much longer a member gets after moves that have not helped. */
  private static final int DOUBLINGS_MAX = 2;
  private static final long BACKOFF_MIN = Duration.ofMillis(20).toNanos();

  /** With {@code mayWait}, the member has failed before, and so should hold the probe until it recovers. */
  record Probe(int member, boolean mayWait) {}

  private final LongUnaryOperator jitter;
  private final boolean hasOneAddress;
  private final boolean[] isProbed;
  private final boolean[] hasFailed;
  /** How late an acknowledgement may be. */
  private long timeout;
  /** How long a stream may be silent before the client stops counting as connected. */
  private long silenceMax;
  /** The time between two renewals. */
  private long interval;
  /** The member that has the stream, unless that has ended. */
  private int current;
  /** The first candidate for a probe. */
  private int next = 1;
  private boolean hasEnded;
  /** When the oldest unacknowledged heartbeat or attach was sent. */
  private long owedSince = NEVER;
  private long progressAt;
  private long movedAt;
  /** The earliest time for the next probe. */
  private long pausedUntil;
  private long backoff;
  /** The moves since the last acknowledgement. */
  private int moves;

  Failover(int addresses, LongUnaryOperator jitter) {
    this.jitter = jitter;
    hasOneAddress = addresses == 1;
    isProbed = new boolean[hasOneAddress ? MEMBERS_BEHIND_ADDRESS : addresses];
    hasFailed = new boolean[isProbed.length];
  }

  /** Returns how late an acknowledgement may be before the client also tries other members. */
  public static Duration timeoutFor(Duration ttl) {
    return Duration.ofNanos(Math.min(Math.max(ttl.toNanos() / TIMEOUTS_PER_TTL, RESPONSE_DELAY_MAX), TIMEOUT_MAX));
  }

  void setTimers(Duration ttl, long heartbeatInterval) {
    timeout = timeoutFor(ttl).toNanos();
    silenceMax = Math.max(2 * timeout, Math.min(ttl.toNanos() / TIMEOUTS_PER_TTL, PROBE_TIMEOUT.toNanos()));
    interval = heartbeatInterval;
  }

  int current() {
    return current;
  }

  boolean hasEnded() {
    return hasEnded;
  }

  boolean isSearching() {
    return hasEnded || owedSince != NEVER;
  }

  /** Records a heartbeat or an attach. */
  void onSent(long now) {
    owedSince = Math.min(owedSince, now);
  }

  /** Records that the stream has delivered a response, or that a large frame is in transit. */
  void onProgress(long now) {
    progressAt = now;
  }

  /**
   * Records that a member has received the request for a new session. A move would leave that session behind, and no
   * lock is at stake, so the member gets the longest time.
   */
  void onOpening() {
    moves = DOUBLINGS_MAX;
  }

  /** Records that the current member works, which ends the search for another. */
  void onAcknowledged(long now) {
    owedSince = NEVER;
    pausedUntil = now;
    progressAt = now;
    next = current + 1;
    moves = 0;
    Arrays.fill(hasFailed, false);
    // A stream that ends immediately after each attach must not cause a tight loop.
    if (now - movedAt >= RESPONSE_DELAY_MAX) {
      backoff = 0;
    }
  }

  /** Records that the stream has ended because its member is unavailable, or has rejected the credential. */
  void onEnded(long now, boolean isRejected) {
    hasEnded = true;
    next = current + 1;
    fail(current, now, isRejected);
  }

  long probeAt() {
    if (!isSearching() || candidate() < 0) {
      return NEVER;
    }
    return hasEnded ? pausedUntil : Math.max(pausedUntil, owedSince + timeout);
  }

  /** Returns the probe to send now, or null. */
  Probe takeProbe(long now) {
    if (now < probeAt()) {
      return null;
    }
    int member = candidate();
    isProbed[member] = true;
    next = member + 1;
    // All other members get their probe within one timeout, however many of them are silent.
    long stagger = timeout / Math.max(isProbed.length - 2, 1);
    pausedUntil = now + (hasFailed[member] ? timeout / 4 : stagger);
    return new Probe(member, hasFailed[member]);
  }

  /**
   * Returns whether a member's connection is replaced after each held probe. Behind a single address one is, so that a
   * balancer can choose another member before locks are lost.
   */
  boolean isScout(int member) {
    return hasOneAddress && member == 0;
  }

  /** Returns how long a stale member should hold a probe. */
  long waitOf(int member) {
    return isScout(member) ? timeout / 4 : PROBE_TIMEOUT.toNanos() / 2;
  }

  /** Records that a member is unavailable, or has rejected the credential. */
  void onProbeFailed(int member, long now, boolean isRejected) {
    isProbed[member] = false;
    if (isSearching()) {
      fail(member, now, isRejected);
      if (isScout(member)) {
        next = member;
      }
    }
  }

  /** Records that a member reaches a quorum, and returns whether the stream moves there. */
  boolean onProbeSucceeded(int member, long now) {
    isProbed[member] = false;
    hasFailed[member] = false;
    if (!isSearching()) {
      return false;
    }
    // The member has a connection now, so it gets the next probe too.
    next = member;
    // A move discards work in progress, so members that are all slow get longer after each.
    if (!hasEnded && now - silentSince() < timeout << Math.min(moves, DOUBLINGS_MAX)) {
      pausedUntil = now + interval;
      if (member == current) {
        next++;
      }
      return false;
    }
    current = member;
    hasEnded = false;
    moves++;
    movedAt = now;
    owedSince = now;
    pausedUntil = now;
    return true;
  }

  /** Returns when the client no longer counts as connected. */
  long unresponsiveAt() {
    return hasEnded || owedSince == NEVER ? NEVER : silentSince() + silenceMax;
  }

  private long silentSince() {
    return Math.max(owedSince, progressAt);
  }

  private int candidate() {
    for (int step = 0; step < isProbed.length; step++) {
      int member = (next + step) % isProbed.length;
      if (!isProbed[member]) {
        return member;
      }
    }
    return -1;
  }

  private void fail(int member, long now, boolean isRejected) {
    hasFailed[member] = true;
    // After a rejection, each attempt costs a new connection, and the next member will probably reject it too.
    backoff = Math.min(Math.max(2 * backoff, BACKOFF_MIN), isRejected ? timeout : timeout / 4);
    pausedUntil = now + jitter.applyAsLong(backoff);
  }
}
