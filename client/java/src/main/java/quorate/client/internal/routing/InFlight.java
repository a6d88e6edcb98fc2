package quorate.client.internal.routing;

import java.util.concurrent.atomic.AtomicBoolean;
import quorate.client.v1.Balancing;

/** A request that an instance has been picked for. Only its first outcome counts. */
public final class InFlight {
  public enum Outcome {
    SUCCEEDED,
    FAILED,
    /** The request says nothing about the instance's health, for example because the caller cancelled it. */
    NONE
  }

  public final Target target;
  private final Router router;
  private final long startedAt;
  /** The duration of a stream is up to the application, and so is no latency. */
  private final boolean isStream;
  private final AtomicBoolean isMeasured = new AtomicBoolean();
  private final AtomicBoolean isFinished = new AtomicBoolean();

  /** Takes over a successful {@link Target#tryBegin}. */
  InFlight(Router router, Target target, boolean isStream) {
    this.router = router;
    this.target = target;
    this.isStream = isStream;
    startedAt = router.clock.getAsLong();
    if (isStream) {
      target.streams.incrementAndGet();
    }
  }

  long elapsedNanos() {
    return router.clock.getAsLong() - startedAt;
  }

  /** Records the latency now, so that a long body does not count. */
  public void responded() {
    measure(false);
  }

  public void finish(Outcome outcome) {
    if (isFinished.getAndSet(true)) {
      return;
    }
    if (isStream) {
      target.streams.decrementAndGet();
    } else {
      measure(outcome != Outcome.SUCCEEDED);
    }
    if (outcome == Outcome.SUCCEEDED) {
      target.failures.set(0);
    } else if (outcome == Outcome.FAILED) {
      router.countFailure(target);
    }
    router.release(target);
  }

  private void measure(boolean isLowerBound) {
    Balancing balancing = router.selection().routes.policy().getBalancing();
    if (balancing == Balancing.BALANCING_PEAK_EWMA && !isMeasured.getAndSet(true)) {
      target.measure(elapsedNanos(), isLowerBound);
    }
  }
}
