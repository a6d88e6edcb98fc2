package quorate.client.internal.routing;

import io.grpc.Deadline;
import io.grpc.Status;
import java.time.Duration;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.Policy;

/** Picks instances for an application that makes its own connections, as {@link Balancer} does for a gRPC channel. */
public final class Picker {
  /** A request that has its instance, and the policy that has chosen it. */
  public record Picked(InFlight request, Policy policy) {}

  /** After this long without a holder or capacity under the circuit breaker, a pick fails. */
  private static final Duration WAIT_MAX = Duration.ofSeconds(5);

  /** Not a record, because the queue must distinguish equal requests. */
  static class Request implements Selection.Request {
    private final String key;
    private final String path;
    private final Map<String, String> headers;

    Request(String key, String path, Map<String, String> headers) {
      this.key = key;
      this.path = path;
      this.headers = headers;
    }

    @Override
    public String key() {
      return key;
    }

    @Override
    public String path() {
      return path;
    }

    @Override
    public String header(String name) {
      var matching = headers.entrySet().stream().filter(header -> name.equalsIgnoreCase(header.getKey()));
      return matching.map(Map.Entry::getValue).reduce((first, second) -> first + "," + second).orElse(null);
    }
  }

  private final RouteFeeds feeds;
  private final RouteFeed feed;
  private final CallerSettings options;
  private final AtomicReference<CompletableFuture<Void>> changed = new AtomicReference<>(new CompletableFuture<>());
  private final Runnable wake = () -> changed.getAndSet(new CompletableFuture<>()).complete(null);
  private final Router router = new Router(false, System::nanoTime, wake);

  public Picker(RouteFeeds feeds, ServiceName name, CallerSettings options) {
    this.feeds = feeds;
    this.options = options;
    feed = feeds.subscribe(name, options.zone(), wake);
    try {
      feed.awaitLoaded();
    } catch (RuntimeException error) {
      close();
      throw error;
    }
  }

  public Picked pick(String key, String path, Map<String, String> headers) {
    var request = new Request(key, path, headers);
    checkLimit(router.limits.admit(routes().policy()));
    return tryPick(request).orElseGet(() -> awaitPick(request));
  }

  public Optional<QuorateException> fault() {
    return feed.fault();
  }

  public void close() {
    feeds.unsubscribe(feed, wake);
    router.endEjections();
  }

  public Routes routes() {
    return feed.routes().orElseThrow();
  }

  private Picked awaitPick(Request request) {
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
      throw unavailable("timed out waiting for the shard's holder, or for capacity under the circuit breaker");
    } finally {
      router.stopWaiting(request);
    }
  }

  /** Returns nothing if the request must wait. */
  private Optional<Picked> tryPick(Request request) {
    if (router.selection().routes != routes()) {
      updateRouter();
    }
    Selection selection = router.selection();
    Selection.Choice choice = router.queue.reserve(selection, request);
    if (choice.verdict() == Selection.Verdict.OVERFLOWED) {
      checkLimit(Limits.overflow(selection.routes.policy()));
    }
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
    return Optional.of(new Picked(new InFlight(router, choice.target(), false), selection.routes.policy()));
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
