package quorate.client.internal.routing;

import io.grpc.Status;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.LongSupplier;
import quorate.client.v1.RoutingTarget;

/** What one caller knows about an instance that a member cannot: its connection, its requests and their outcomes. */
public final class Target {
  /** The time constant of the average latency. */
  private static final double DECAY_NANOS = 10e9;

  enum State {
    /** The first attempt to connect is in progress. Requests wait for it instead of failing over. */
    CONNECTING,
    /** That attempt is overdue. Only requests without an alternative still wait for it. */
    OVERDUE,
    READY,
    FAILED
  }

  public final String id;
  public final String endpoint;
  public final InstanceSecurity security;
  final AtomicInteger inFlight = new AtomicInteger();
  /** The requests in flight that are streams. */
  final AtomicInteger streams = new AtomicInteger();
  /** The numbers of consecutive failures, and of consecutive timeouts. */
  final AtomicInteger failures = new AtomicInteger();
  final AtomicInteger timeouts = new AtomicInteger();
  final Ejection ejection = new Ejection();
  volatile State state;
  /** Why the state is {@code FAILED}. */
  volatile Status failure;
  private final LongSupplier clock;
  private double latencyNanos = Double.NaN;
  private long measuredAt;

  Target(RoutingTarget instance, InstanceSecurity security, State state, LongSupplier clock) {
    this.clock = clock;
    id = instance.getId();
    endpoint = instance.getEndpoint();
    this.security = security;
    this.state = state;
  }

  /** Counts a request as in flight, unless the limit is reached. */
  boolean tryBegin(int limit) {
    while (true) {
      int count = inFlight.get();
      if (count >= limit) {
        return false;
      }
      if (inFlight.compareAndSet(count, count + 1)) {
        return true;
      }
    }
  }

  /** Returns the peak EWMA of the latency, or NaN before the first response. It decays even without requests. */
  synchronized double latencyNanos() {
    return latencyNanos * decay();
  }

  /** Records a latency. A success might have taken longer than a failure, which thus cannot lower the average. */
  synchronized void measure(long nanos, boolean isLowerBound) {
    if (isLowerBound && nanos <= latencyNanos()) {
      return;
    }
    double kept = decay();
    latencyNanos = nanos < latencyNanos ? latencyNanos * kept + nanos * (1 - kept) : nanos;
    measuredAt = clock.getAsLong();
  }

  private double decay() {
    return Math.exp((measuredAt - clock.getAsLong()) / DECAY_NANOS);
  }
}
