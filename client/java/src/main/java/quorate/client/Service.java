package quorate.client;

import io.grpc.Deadline;
import io.grpc.Status;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import quorate.client.QuorateException.Kind;

/**
 * A local copy of a service's routing table, for protocols other than gRPC. It follows the registry, and keeps its last
 * state during an outage. No method makes a request to Quorate.
 */
public final class Service implements AutoCloseable {
  /** After this long without a holder or room under the circuit breaker, a pick fails. */
  private static final Duration WAIT_MAX = Duration.ofSeconds(5);

  private record Request(String key, String path, Map<String, String> headers) implements Selection.Request {
    @Override
    public String header(String name) {
      var matching = headers.entrySet().stream().filter(header -> name.equalsIgnoreCase(header.getKey()));
      return matching.map(Map.Entry::getValue).reduce((first, second) -> first + "," + second).orElse(null);
    }
  }

  private final RouteFeeds feeds;
  private final RouteFeed feed;
  private final CallerOptions options;
  private final AtomicReference<CompletableFuture<Void>> changed = new AtomicReference<>(new CompletableFuture<>());
  private final Runnable wake = () -> changed.getAndSet(new CompletableFuture<>()).complete(null);
  // The application connects, so every instance counts as connected.
  private final Router router = new Router(Target.State.READY, wake);

  Service(RouteFeeds feeds, ServiceName name, CallerOptions options) {
    this.feeds = feeds;
    this.options = options;
    feed = feeds.subscribe(name, options.zone, wake);
    try {
      feed.awaitLoaded();
    } catch (RuntimeException error) {
      close();
      throw error;
    }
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
   * null. Waits up to 5 s while the key's shard moves, or the circuit breaker has no room.
   *
   * @throws QuorateException {@code THROTTLED} beyond a limit of the policy, or {@code UNAVAILABLE} without an instance
   */
  public Pick pick(String key, String path, Map<String, String> headers) {
    var request = new Request(key, Objects.requireNonNull(path), Objects.requireNonNull(headers));
    checkLimit(router.limits.admit(routes().policy()));
    return tryPick(request).orElseGet(() -> awaitPick(request));
  }

  /**
   * Returns the key's owner on the ring or, in a sharded service, the holder of its shard. There is none without
   * instances, and while the shard moves. Unlike {@link #pick}, this ignores the policy.
   */
  public Optional<Owner> owner(String key) {
    return routes().owner(key);
  }

  /** Returns the instances that may receive new work, sorted by id. */
  public List<Owner> instances() {
    return routes().members();
  }

  /** Returns the error that keeps the copy from being current. */
  public Optional<QuorateException> fault() {
    return feed.fault();
  }

  /** Stops following the service. */
  @Override
  public void close() {
    feeds.unsubscribe(feed, wake);
    router.endEjections();
  }

  private Routes routes() {
    return feed.routes().orElseThrow();
  }

  private Pick awaitPick(Request request) {
    checkLimit(router.limits.enqueue(routes().policy()));
    try {
      Deadline deadline = Waits.after(WAIT_MAX);
      while (!deadline.isExpired()) {
        var nextChange = changed.get();
        var pick = tryPick(request);
        if (pick.isPresent()) {
          return pick.get();
        }
        Waits.await(deadline, nextChange);
      }
      throw unavailable("timed out waiting for the shard's holder, or for room under the circuit breaker");
    } finally {
      router.limits.dequeue();
    }
  }

  /** Returns nothing if the request must wait. */
  private Optional<Pick> tryPick(Request request) {
    if (router.selection().routes != routes()) {
      updateRouter();
    }
    Selection selection = router.selection();
    Selection.Choice choice = selection.reserve(request, null);
    if (choice.verdict() == Selection.Verdict.FAILED) {
      throw unavailable(selection.failure().getDescription());
    }
    if (choice.verdict() != Selection.Verdict.RESERVED) {
      return Optional.empty();
    }
    if (choice.target().security.isDamaged()) {
      router.release(choice.target());
      throw unavailable(InstanceSecurity.DAMAGED);
    }
    return Optional.of(new Pick(new InFlight(router, choice.target()), selection.routes.policy()));
  }

  private synchronized void updateRouter() {
    Routes routes = routes();
    if (router.selection().routes != routes) {
      router.update(routes, InstanceSecurity.of(routes, feed.key.name(), options));
    }
  }

  private QuorateException unavailable(String reason) {
    return new QuorateException(Kind.UNAVAILABLE, feed.key.name() + ": " + reason);
  }

  private void checkLimit(Status status) {
    if (!status.isOk()) {
      throw new QuorateException(Kind.THROTTLED, feed.key.name() + ": " + status.getDescription());
    }
  }
}
