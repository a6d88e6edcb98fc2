package quorate.client.internal.routing;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Failover;

/** The routing tables that a client follows. All channels and {@code Service}s of one service and zone share one. */
public final class RouteFeeds {
  /** A standby's table lacks only the latest changes, so a call does not wait long for a member that may be frozen. */
  private static final Duration STANDBY_TIMEOUT = Duration.ofMillis(400);

  private final Calls calls;
  private final Map<RouteFeed.Key, RouteFeed> feeds = new HashMap<>();
  private final Set<String> warnings = ConcurrentHashMap.newKeySet();

  public RouteFeeds(Calls calls) {
    this.calls = calls;
  }

  /** Returns the feed, which runs {@code listener} after each later change or error. The listener must not block. */
  public RouteFeed subscribe(ServiceName name, String zone, Runnable listener) {
    return subscribe(new RouteFeed.Key(name, zone, false), listener);
  }

  synchronized RouteFeed subscribe(RouteFeed.Key key, Runnable listener) {
    // A channel's first call would use the feed of the other channels anyway, so it needs no standby beside that.
    RouteFeed feed = feeds.get(new RouteFeed.Key(key.name(), key.zone(), false));
    if (feed == null) {
      feed = feeds.computeIfAbsent(key, absent -> new RouteFeed(calls, key, this::warnOnce));
    }
    feed.listeners.add(listener);
    return feed;
  }

  /** Removes a listener, and closes the feed's streams if that was the last one. */
  public synchronized void unsubscribe(RouteFeed feed, Runnable listener) {
    if (feed.listeners.remove(listener) && feed.listeners.isEmpty()) {
      feeds.remove(feed.key).close();
    }
  }

  /** Returns how long a caller should wait for a new table, if it has a standby's or an old one. */
  Duration refreshTimeout(boolean hasStandby) {
    if (calls.connection.fault() != null) {
      return Duration.ZERO;
    }
    return hasStandby ? STANDBY_TIMEOUT : Failover.timeoutFor(calls.ttl);
  }

  void warnOnce(String warning) {
    if (warnings.add(warning)) {
      Log.LOGGER.log(Level.WARNING, warning);
    }
  }
}
