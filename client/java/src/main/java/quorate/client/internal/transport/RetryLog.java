package quorate.client.internal.transport;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.EnumMap;
import java.util.Map;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Waits;

/** Logs why a client's requests are retried. Otherwise a full budget would look like a hang until they time out. */
public final class RetryLog {
  /** Each kind of error is logged once in this interval, however many requests get it. */
  private static final Duration INTERVAL = Duration.ofSeconds(10);

  private final Map<Kind, Deadline> quietUntil = new EnumMap<>(Kind.class);

  public void report(QuorateException error) {
    // These are routine, as when a member restarts.
    if (error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.OUTCOME_UNKNOWN) {
      return;
    }
    report("retrying a rejected request", error);
  }

  public void report(String situation, QuorateException error) {
    if (tryStartInterval(error.kind())) {
      Log.later(Level.WARNING, situation + ": " + error.getMessage(), null);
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
