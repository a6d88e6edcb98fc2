package quorate.client.internal.routing;

import io.grpc.Attributes;
import io.grpc.Deadline;
import io.grpc.EquivalentAddressGroup;
import io.grpc.SynchronizationContext;
import java.net.InetAddress;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.regex.Pattern;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/**
 * The addresses of a channel's instances. Host names are resolved in the background, so that a slow one delays only its
 * own instances. All methods run in the channel's synchronization context.
 */
final class Addresses {
  private static final Pattern IP_ADDRESS = Pattern.compile("\\[.*]|\\d+(\\.\\d+){3}");
  /** The most look-ups at a time, each of which takes a thread. */
  private static final int LOOKUPS_MAX = 16;
  private static final Duration REFRESH_INTERVAL = Duration.ofSeconds(1);

  private final SynchronizationContext context;
  private final Runnable onChange;
  /** By endpoint. The value is null until the first look-up ends. */
  private final Map<String, List<SocketAddress>> known = new HashMap<>();
  private final Set<String> queued = new LinkedHashSet<>();
  private final Set<String> running = new HashSet<>();
  private Deadline nextRefresh = Waits.after(Duration.ZERO);

  Addresses(SynchronizationContext context, Runnable onChange) {
    this.context = context;
    this.onChange = onChange;
  }

  /** Returns an endpoint's addresses, or null if they are not known yet. */
  EquivalentAddressGroup of(String endpoint, Attributes attributes) {
    if (!known.containsKey(endpoint)) {
      known.put(endpoint, isNamed(endpoint) ? null : resolve(endpoint).orElseGet(() -> unresolved(endpoint)));
      refresh(endpoint);
    }
    var addresses = known.get(endpoint);
    return addresses == null ? null : new EquivalentAddressGroup(addresses, attributes);
  }

  /** Resolves an endpoint's host name again. */
  void refresh(String endpoint) {
    if (isNamed(endpoint) && !running.contains(endpoint)) {
      queued.add(endpoint);
      startLookups();
    }
  }

  void refreshAll() {
    if (nextRefresh.isExpired()) {
      nextRefresh = Waits.after(REFRESH_INTERVAL);
      known.keySet().forEach(this::refresh);
    }
  }

  void retain(Set<String> endpoints) {
    known.keySet().retainAll(endpoints);
    queued.retainAll(endpoints);
  }

  private void startLookups() {
    while (running.size() < LOOKUPS_MAX && !queued.isEmpty()) {
      String endpoint = queued.iterator().next();
      queued.remove(endpoint);
      running.add(endpoint);
      Threads.BLOCKING.execute(() -> {
        var found = resolve(endpoint);
        context.execute(() -> finish(endpoint, found));
      });
    }
  }

  private void finish(String endpoint, Optional<List<SocketAddress>> found) {
    running.remove(endpoint);
    startLookups();
    // While DNS fails, the last addresses are probably still right.
    var before = known.get(endpoint);
    var after = found.orElse(before == null ? unresolved(endpoint) : before);
    if (known.containsKey(endpoint) && !after.equals(before)) {
      known.put(endpoint, after);
      onChange.run();
    }
  }

  private static Optional<List<SocketAddress>> resolve(String endpoint) {
    try {
      var addresses = Arrays.stream(InetAddress.getAllByName(host(endpoint)));
      return Optional.of(addresses.<SocketAddress>map(ip -> new InetSocketAddress(ip, port(endpoint))).toList());
    } catch (UnknownHostException error) {
      return Optional.empty();
    }
  }

  /** Returns an address to which each attempt to connect fails at once. */
  private static List<SocketAddress> unresolved(String endpoint) {
    return List.of(InetSocketAddress.createUnresolved(host(endpoint), port(endpoint)));
  }

  private static boolean isNamed(String endpoint) {
    return !IP_ADDRESS.matcher(host(endpoint)).matches();
  }

  private static String host(String endpoint) {
    return endpoint.substring(0, endpoint.lastIndexOf(':'));
  }

  private static int port(String endpoint) {
    return Integer.parseInt(endpoint.substring(endpoint.lastIndexOf(':') + 1));
  }
}
