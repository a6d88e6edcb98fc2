package quorate.client;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import quorate.client.internal.routing.InFlight;
import quorate.client.v1.Policy;

/**
 * The instance for one request. Closing a pick before {@link #succeeded} counts as the instance's failure, so an
 * exception needs no handling of its own.
 *
 * <pre>{@code
 * try (var pick = service.pick()) {
 *   send(pick.endpoint());
 *   pick.succeeded();
 * }
 * }</pre>
 */
public final class Pick implements AutoCloseable {
  private final InFlight request;
  private final Policy policy;

  Pick(InFlight request, Policy policy) {
    this.request = request;
    this.policy = policy;
  }

  /** Returns the instance's id. */
  public String id() {
    return request.target.id;
  }

  /** Returns the instance's {@code address:port}, with IPv6 in brackets. */
  public String endpoint() {
    return request.target.endpoint;
  }

  /** Returns whether the request must use TLS. */
  public boolean usesTls() {
    return request.target.security.usesTls();
  }

  /** Returns the SPIFFE ids and DNS names of which the instance's certificate must have one. */
  public List<String> certificateNames() {
    return request.target.security.names();
  }

  /** Returns the policy's timeout, which the caller must apply. */
  public Optional<Duration> timeout() {
    long millis = Integer.toUnsignedLong(policy.getTimeoutMs());
    return millis == 0 ? Optional.empty() : Optional.of(Duration.ofMillis(millis));
  }

  /** Ends the request, and records its latency. Call this also if the instance has rejected an invalid request. */
  public void succeeded() {
    request.finish(InFlight.Outcome.SUCCEEDED);
  }

  /** Records the latency now, so that the time to read a long response does not count. The request continues. */
  public void responded() {
    request.responded();
  }

  /** Ends a request that the caller has cancelled, or could not build. It does not count as the instance's failure. */
  public void abandon() {
    request.finish(InFlight.Outcome.NONE);
  }

  /** Counts a failure toward the instance's ejection, unless the request has already ended. */
  @Override
  public void close() {
    request.finish(InFlight.Outcome.FAILED);
  }
}
