package quorate.client.internal.transport;

import java.net.Inet6Address;
import java.net.InetAddress;
import java.net.UnknownHostException;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ThreadLocalRandom;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/** A member's {@code HOST:PORT}. It remembers what the name resolved to, so that a failover works without DNS. */
final class MemberHost {
  private static final Duration LOOKUP_WAIT = Duration.ofMillis(200);

  final String name;
  private final int colon;
  private CompletableFuture<Boolean> lookup = CompletableFuture.completedFuture(false);
  private volatile List<InetAddress> known = List.of();

  MemberHost(String name) {
    this.name = name;
    colon = name.lastIndexOf(':');
    lookUp();
  }

  /** Returns what to dial: the name, unless it has stopped resolving promptly. This blocks briefly. */
  String resolve() {
    var latest = lookUp();
    if (known.isEmpty() || (Waits.await(Waits.after(LOOKUP_WAIT), latest) && latest.join())) {
      return name;
    }
    var choices = known;
    InetAddress ip = choices.get(ThreadLocalRandom.current().nextInt(choices.size()));
    return (ip instanceof Inet6Address ? "[" + ip.getHostAddress() + "]" : ip.getHostAddress()) + name.substring(colon);
  }

  /** Starts a lookup unless one is running, because a lookup cannot be cancelled and takes a thread. */
  private synchronized CompletableFuture<Boolean> lookUp() {
    if (lookup.isDone()) {
      lookup = CompletableFuture.supplyAsync(() -> {
        try {
          known = List.of(InetAddress.getAllByName(name.substring(0, colon)));
          return true;
        } catch (UnknownHostException error) {
          return false;
        }
      }, Threads.BLOCKING);
    }
    return lookup;
  }
}
