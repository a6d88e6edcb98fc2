package quorate.client.internal.transport;

import io.grpc.Channel;
import io.grpc.Deadline;
import java.time.Duration;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;

/** Tells a slow member from a dead one, by the bytes that arrive. It probes on request, and runs on the loop. */
final class HealthCheck {
  /**
   * How often the received bytes are sampled within the timeout. Counting samples instead of reading the clock keeps a
   * pause of this process, as for a garbage collection, from looking like the member's.
   */
  private static final int SAMPLES = 8;
  /** The slowest link's time for a member's window of 1 MiB, which is all that a probe can wait behind. */
  private static final Duration UPLOAD_SILENCE_MAX = Duration.ofSeconds(16);
  /** How long a link counts as slow after its last slow upload. */
  private static final Duration SLOW_LINK_MEMORY = Duration.ofMinutes(1);
  private static final int DOUBLINGS_MAX = 2;

  private final Loop loop;
  private final MemberDialer dialer;
  /** Each timeout doubles the next one, or a client would keep leaving members that all pause for longer. */
  private int doublings;
  private Deadline slowLinkUntil = Waits.after(Duration.ZERO);

  HealthCheck(Loop loop, MemberDialer dialer) {
    this.loop = loop;
    this.dialer = dialer;
  }

  /**
   * Gives a live member something to send. The result fails if the member cannot serve sessions, or sends nothing for
   * the timeout. The response itself may wait behind data for as long as any bytes arrive.
   */
  Pending<Void> run(Channel channel, Duration timeout, Supplier<Duration> uploadTime) {
    var check = dialer.probe(channel, null);
    sample(check, Duration.ZERO, timeout.multipliedBy(1L << doublings), uploadTime);
    return check;
  }

  /** Returns to the short timeout, after a prompt response has shown that it suffices. */
  void resetTimeout() {
    doublings = 0;
  }

  private void sample(Pending<Void> check, Duration silence, Duration timeout, Supplier<Duration> uploadTime) {
    long bytesBefore = dialer.received.bytes();
    Duration interval = timeout.dividedBy(SAMPLES);
    loop.atMost(interval, check.result).thenRun(() -> {
      if (check.result.isDone()) {
        return;
      }
      Duration total = dialer.received.bytes() > bytesBefore ? Duration.ZERO : silence.plus(interval);
      if (total.compareTo(timeout) < 0 || isSlowUpload(total, uploadTime.get())) {
        sample(check, total, timeout, uploadTime);
      } else {
        doublings = Math.min(doublings + 1, DOUBLINGS_MAX);
        check.giveUp(new QuorateException(Kind.UNAVAILABLE, "the member has stopped responding"));
      }
    });
  }

  /**
   * During a large upload, a slow link looks like a frozen member. The client first assumes the member, which at worst
   * restarts the upload once, and then allows for the link.
   */
  private boolean isSlowUpload(Duration silence, Duration uploadTime) {
    if (silence.compareTo(uploadTime) >= 0 || silence.compareTo(UPLOAD_SILENCE_MAX) >= 0) {
      return false;
    }
    boolean isLinkSlow = !slowLinkUntil.isExpired();
    slowLinkUntil = Waits.after(SLOW_LINK_MEMORY);
    return isLinkSlow;
  }
}
