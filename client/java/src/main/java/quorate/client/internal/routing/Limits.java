package quorate.client.internal.routing;

import io.grpc.Status;
import java.util.Arrays;
import java.util.concurrent.TimeUnit;
import quorate.client.v1.Policy;
import quorate.client.v1.RateLimit;
import quorate.client.v1.RetryBudget;

/** The counters behind a policy's rate limit and retry budget, for one caller. Its numbers are unsigned. */
final class Limits {
  private static final RetryBudget DEFAULT_BUDGET =
      RetryBudget.newBuilder().setPermille(200).setPerSecondMin(10).setAttemptsMax(3).build();
  private static final int WINDOW_SECONDS = 10;

  private RateLimit rateLimit;
  private double tokens;
  private long filledAt;
  /** The requests and retries in each second of the budget's sliding window. */
  private final long[] requests = new long[WINDOW_SECONDS];
  private final long[] retries = new long[WINDOW_SECONDS];
  private long second = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime());

  /** Counts a request against the rate limit. */
  Status admit(Policy policy) {
    if (!policy.hasRateLimit() || tryTakeToken(policy.getRateLimit())) {
      return Status.OK;
    }
    return Status.RESOURCE_EXHAUSTED.withDescription("the service policy's rate limit of "
        + policy.getRateLimit().getPerSecond() + " requests per second was exceeded");
  }

  /** Returns the error of a request for which the circuit breaker's queue has no capacity. */
  static Status overflow(Policy policy) {
    long limit = Integer.toUnsignedLong(policy.getCircuitBreaker().getPending());
    return Status.RESOURCE_EXHAUSTED.withDescription(
        "the circuit breaker is open: at most " + limit + " requests may wait for an instance");
  }

  /** Adds a request's share to the retry budget. */
  synchronized void deposit() {
    requests[currentSlot()]++;
  }

  /** Takes a retry from the budget, for a request that has had this many attempts. */
  synchronized boolean tryRetry(Policy policy, int attempts) {
    RetryBudget budget = policy.hasRetryBudget() ? policy.getRetryBudget() : DEFAULT_BUDGET;
    int slot = currentSlot();
    long earned = Arrays.stream(requests).sum() * budget.getPermille() / 1000;
    long allowed = earned + Integer.toUnsignedLong(budget.getPerSecondMin()) * WINDOW_SECONDS;
    if (attempts >= budget.getAttemptsMax() || Arrays.stream(retries).sum() >= allowed) {
      return false;
    }
    retries[slot]++;
    return true;
  }

  private synchronized boolean tryTakeToken(RateLimit limit) {
    long now = System.nanoTime();
    long burst = Integer.toUnsignedLong(limit.getBurst());
    double added = (now - filledAt) / 1e9 * Integer.toUnsignedLong(limit.getPerSecond());
    tokens = limit.equals(rateLimit) ? Math.min(burst, tokens + added) : burst;
    rateLimit = limit;
    filledAt = now;
    if (tokens < 1) {
      return false;
    }
    tokens--;
    return true;
  }

  private int currentSlot() {
    long now = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime());
    for (long entered = Math.max(second, now - WINDOW_SECONDS) + 1; entered <= now; entered++) {
      requests[Math.floorMod(entered, WINDOW_SECONDS)] = 0;
      retries[Math.floorMod(entered, WINDOW_SECONDS)] = 0;
    }
    second = now;
    return Math.floorMod(now, WINDOW_SECONDS);
  }
}
