package quorate.client;

import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.atomic.AtomicLong;
import quorate.client.v1.Instance;

/** Lets a process register an instance again after closing it, which the cluster would take for a removed one. */
final class Generations {
  private static final int CLOSED_MAX = 4096;
  /** The latest registrations that this process has closed. */
  private static final Set<List<Object>> CLOSED = new LinkedHashSet<>();
  private static final AtomicLong LAST = new AtomicLong();

  private Generations() {}

  /** Returns the current time, but never the same number twice. */
  static long next() {
    return LAST.updateAndGet(last -> Math.max(last + 1, System.currentTimeMillis()));
  }

  static synchronized void onClosed(ServiceName service, Instance instance) {
    CLOSED.add(List.of(service, instance.getId(), instance.getGeneration()));
    if (CLOSED.size() > CLOSED_MAX) {
      CLOSED.remove(CLOSED.iterator().next());
    }
  }

  static synchronized boolean wasClosed(ServiceName service, Instance instance) {
    return CLOSED.contains(List.<Object>of(service, instance.getId(), instance.getGeneration()));
  }
}
