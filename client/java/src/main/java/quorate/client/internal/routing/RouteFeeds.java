package quorate.client.internal.routing;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Connection;

/** The routing tables that a client follows. All channels and {@code Service}s of one service and zone share one. */
public final class RouteFeeds {
  private final Calls calls;
  private final Map<RouteFeed.Key, RouteFeed> feeds = new HashMap<>();
  private final Set<String> warnings = ConcurrentHashMap.newKeySet();

  public RouteFeeds(Calls calls) {
    this.calls = calls;
  }

  /** Returns the feed, which runs {@code listener} after each later change or error. The listener must not block. */
  public synchronized RouteFeed subscribe(ServiceName name, String zone, Runnable listener) {
    var feed = feeds.computeIfAbsent(new RouteFeed.Key(name, zone), key -> new RouteFeed(calls, key, this::warnOnce));
    feed.listeners.add(listener);
    return feed;
  }

  /** Removes a listener, and closes the feed's streams if that was the last one. */
  public synchronized void unsubscribe(RouteFeed feed, Runnable listener) {
    if (feed.listeners.remove(listener) && feed.listeners.isEmpty()) {
      feeds.remove(feed.key).close();
    }
  }

  /** Returns how long a caller that has an old table should wait for the current one. */
  Duration refreshTimeout() {
    return calls.connection.fault() == null ? Connection.timeoutFor(calls.ttl) : Duration.ZERO;
  }

  void warnOnce(String warning) {
    if (warnings.add(warning)) {
      Log.LOGGER.log(Level.WARNING, warning);
    }
  }
}
