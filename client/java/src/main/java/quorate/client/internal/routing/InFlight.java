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
  private final long startedAt = System.nanoTime();
  private final AtomicBoolean isFinished = new AtomicBoolean();

  /** Takes over a successful {@link Target#tryBegin}. */
  InFlight(Router router, Target target) {
    this.router = router;
    this.target = target;
  }

  long elapsedNanos() {
    return System.nanoTime() - startedAt;
  }

  public void finish(Outcome outcome) {
    if (isFinished.getAndSet(true)) {
      return;
    }
    if (router.selection().routes.policy().getBalancing() == Balancing.BALANCING_PEAK_EWMA) {
      target.measure(elapsedNanos(), outcome == Outcome.NONE);
    }
    if (outcome == Outcome.SUCCEEDED) {
      target.failures.set(0);
    } else if (outcome == Outcome.FAILED) {
      router.countFailure(target);
    }
    router.release(target);
  }
}
