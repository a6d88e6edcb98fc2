package quorate.client.internal.transport;

import java.time.Duration;
import java.util.Random;
import java.util.concurrent.ThreadLocalRandom;
import quorate.client.QuorateException;
import quorate.client.internal.concurrent.Waits;

/** Decides which failures are tried again, and when. */
public final class Retries {
  /** How far the work that has failed had come. */
  public enum Phase {
    /** No member has served the client yet. */
    CONNECTING,
    /** A caller waits for the result. */
    CALLING,
    /** A long-lived object has worked, and no caller is there to try again. */
    ESTABLISHED
  }

  private static final long BACKOFF_MIN_MILLIS = 16;
  /** The delays stay short, because a session may be running out. */
  private static final int DOUBLINGS_MAX = 6;

  private Retries() {}

  /** Returns whether an error ends the work. Nothing else decides that, and the error's text plays no part. */
  public static boolean isFinal(QuorateException error, Phase phase) {
    return switch (error.kind()) {
      case UNAVAILABLE, OUTCOME_UNKNOWN, OVERLOADED, THROTTLED -> false;
      // A token may be renewed late, but one that never worked is a mistake.
      case AUTH_FAILED -> phase == Phase.CONNECTING;
      // An operator can restore a right or raise a quota.
      case NO_AUTH, QUOTA_EXCEEDED, INTERNAL -> phase != Phase.ESTABLISHED;
      default -> true;
    };
  }

  /** Returns a delay of up to a second. The jitter keeps clients from returning together after an outage. */
  public static Duration backOff(int failures, Random random) {
    long millis = BACKOFF_MIN_MILLIS << Math.min(failures, DOUBLINGS_MAX);
    return Duration.ofMillis(random.nextLong(millis / 2, millis));
  }

  public static Duration backOff(int failures) {
    return backOff(failures, ThreadLocalRandom.current());
  }

  /** Sleeps for a backoff, unless the caller is cancelled. */
  public static void pause(int failures) {
    Waits.await(Waits.after(backOff(failures)));
  }
}
