package quorate.client;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.EnumMap;
import java.util.Map;
import quorate.client.QuorateException.Kind;

/** Logs why a client's requests are retried. Otherwise a full budget would look like a hang until they time out. */
final class RetryLog {
  /** Each kind of error is logged once in this interval, however many requests get it. */
  private static final Duration INTERVAL = Duration.ofSeconds(10);

  private final Map<Kind, Deadline> quietUntil = new EnumMap<>(Kind.class);

  void report(QuorateException error) {
    // These are routine, as when a member restarts.
    if (error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.OUTCOME_UNKNOWN) {
      return;
    }
    report("retrying a rejected request", error);
  }

  void report(String situation, QuorateException error) {
    if (tryStartInterval(error.kind())) {
      // A logger may block, and the caller is the thread that sends heartbeats.
      Callbacks.LISTENERS.execute(() -> Task.LOG.log(Level.WARNING, situation + ": " + error.getMessage()));
    }
  }

  private synchronized boolean tryStartInterval(Kind kind) {
    Deadline end = quietUntil.get(kind);
    if (end != null && !end.isExpired()) {
      return false;
    }
    quietUntil.put(kind, Waits.after(INTERVAL));
    return true;
  }
}
