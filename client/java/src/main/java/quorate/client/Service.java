package quorate.client;

import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import quorate.client.internal.routing.Picker;

/**
 * A local copy of a service's routing table, for protocols other than gRPC. It follows the registry, and keeps its last
 * state during an outage. No method makes a request to Quorate.
 */
public final class Service implements AutoCloseable {
  private final Picker picker;

  Service(Picker picker) {
    this.picker = picker;
  }

  /** Picks an instance for a request without a key. */
  public Pick pick() {
    return pick(null);
  }

  /** Picks an instance for a request with this key. */
  public Pick pick(String key) {
    return pick(key, "/", Map.of());
  }

  /**
   * Picks an instance by the service's policy, whose routes match {@code path} and {@code headers}. The key may be
   * null. Waits up to 5 s while the key's shard moves, or the circuit breaker has no capacity.
   *
   * @throws QuorateException {@code THROTTLED} beyond a limit of the policy, or {@code UNAVAILABLE} without an instance
   */
  public Pick pick(String key, String path, Map<String, String> headers) {
    var picked = picker.pick(key, Objects.requireNonNull(path), Objects.requireNonNull(headers));
    return new Pick(picked.request(), picked.policy());
  }

  /**
   * Returns the key's owner on the ring or, in a sharded service, the holder of its shard. There is none without
   * instances, and while the shard moves. Unlike {@link #pick}, this ignores the policy.
   */
  public Optional<Owner> owner(String key) {
    return picker.routes().owner(key);
  }

  /** Returns the instances that may receive new work, sorted by id. */
  public List<Owner> instances() {
    return picker.routes().members();
  }

  /** Returns the error that keeps the copy from being current. */
  public Optional<QuorateException> fault() {
    return picker.fault();
  }

  /** Stops following the service. */
  @Override
  public void close() {
    picker.close();
  }
}
