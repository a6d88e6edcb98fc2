package quorate.client.internal.transport;

import io.grpc.Channel;
import io.grpc.Deadline;
import java.time.Duration;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;

/** Tells a slow member from one that has failed. It checks only on request, and runs on the {@link Loop}. */
final class HealthCheck {
  private static final int DOUBLINGS_MAX = 4;
  /** A timer that is this late shows that the client itself did not run, as during a garbage collection. */
  private static final Duration PAUSE_MIN = Duration.ofMillis(200);
  /** The limit even for a connection that keeps delivering other responses. */
  private static final Duration BUSY_TIMEOUT = Duration.ofMinutes(5);

  private final Loop loop;
  private final MemberDialer dialer;
  /** Each timeout doubles the next one, or a slow network would never be waited for. */
  private int doublings;

  HealthCheck(Loop loop, MemberDialer dialer) {
    this.loop = loop;
    this.dialer = dialer;
  }

  /** Fails if the member cannot serve sessions, or sends nothing for the timeout. */
  Pending<Void> run(Channel channel, Duration timeout) {
    var check = dialer.probe(channel, BUSY_TIMEOUT);
    failIfSilent(check, timeout.multipliedBy(1L << doublings));
    return check;
  }

  /** Returns to the short timeout, after a prompt response has shown that it suffices. */
  void resetTimeout() {
    doublings = 0;
  }

  private void failIfSilent(Pending<Void> check, Duration timeout) {
    long bytesBefore = dialer.received.bytes();
    Deadline paused = Waits.after(timeout.plus(PAUSE_MIN));
    loop.atMost(timeout, check.result).thenRun(() -> {
      if (check.result.isDone()) {
        return;
      }
      // The response may be behind a large one, or waiting unread.
      if (dialer.received.bytes() > bytesBefore || paused.isExpired()) {
        failIfSilent(check, timeout);
      } else {
        doublings = Math.min(doublings + 1, DOUBLINGS_MAX);
        check.giveUp(new QuorateException(Kind.UNAVAILABLE, "the member did not respond to a health check in time"));
      }
    });
  }
}
