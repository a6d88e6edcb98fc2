package quorate.client.internal.transport;

import io.grpc.Channel;
import io.grpc.Deadline;
import java.time.Duration;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;

/** Distinguishes a slow member from a dead one by the bytes that arrive. It probes on request, and runs on the loop. */
final class HealthCheck {
  /**
   * How often the received bytes are sampled. Counting samples instead of reading the clock keeps a pause of this
   * process, as for a garbage collection, from looking like the member's.
   */
  private static final Duration SAMPLE_INTERVAL = Duration.ofMillis(125);
  /** After this silence, another member is worth trying. It is a multiple of the sample interval. */
  private static final Duration SUSPICIOUS_SILENCE = Duration.ofSeconds(2);
  /** The slowest link's time for a member's window of 1 MiB, which is all that a probe can wait behind. */
  private static final Duration UPLOAD_SILENCE_MAX = Duration.ofSeconds(16);
  /** How long a link counts as slow after its last slow upload. */
  private static final Duration SLOW_LINK_MEMORY = Duration.ofMinutes(1);
  private static final int DOUBLINGS_MAX = 2;

  private record Probe(Pending<Void> check, Duration timeout, Supplier<Duration> uploadTime, Runnable onUnresponsive) {}

  private final Loop loop;
  private final MemberDialer dialer;
  private final ReceivedBytes received;
  /** Each timeout doubles the next one, or a client would keep leaving members that all pause for longer. */
  private int doublings;
  private Deadline slowLinkUntil = Waits.after(Duration.ZERO);

  HealthCheck(Loop loop, MemberDialer dialer, ReceivedBytes received) {
    this.loop = loop;
    this.dialer = dialer;
    this.received = received;
  }

  /**
   * Gives a live member something to send. The result fails if the member cannot serve sessions, or sends nothing for
   * the timeout. The response itself may wait behind data for as long as any bytes arrive.
   */
  Pending<Void> run(Channel channel, Duration timeout, Supplier<Duration> uploadTime, Runnable onUnresponsive) {
    Pending<Void> check = dialer.probe(channel, received.callOptions());
    var probe = new Probe(check, timeout.multipliedBy(1L << doublings), uploadTime, onUnresponsive);
    sample(probe, Duration.ZERO);
    return probe.check;
  }

  /** Returns to the short timeout, after a prompt response has shown that it suffices. */
  void resetTimeout() {
    doublings = 0;
  }

  private void sample(Probe probe, Duration silence) {
    long bytesBefore = received.bytes();
    loop.atMost(SAMPLE_INTERVAL, probe.check.result).thenRun(() -> {
      if (probe.check.result.isDone()) {
        return;
      }
      Duration total = received.bytes() > bytesBefore ? Duration.ZERO : silence.plus(SAMPLE_INTERVAL);
      if (total.compareTo(probe.timeout) >= 0 && !isSlowUpload(total, probe.uploadTime.get())) {
        doublings = Math.min(doublings + 1, DOUBLINGS_MAX);
        probe.check.giveUp(new QuorateException(Kind.UNAVAILABLE, "the member has stopped responding"));
        return;
      }
      if (total.equals(SUSPICIOUS_SILENCE)) {
        probe.onUnresponsive.run();
      }
      sample(probe, total);
    });
  }

  /**
   * During a large upload, a slow link looks like a frozen member. The first time, the client blames the member, which
   * at worst restarts the upload. After that, it waits.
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
