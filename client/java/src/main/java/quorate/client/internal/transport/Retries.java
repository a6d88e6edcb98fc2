package quorate.client;

import java.time.Duration;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import quorate.client.QuorateException.Kind;

/** Decides which failures are tried again, and when. */
final class Retries {
  /** How far the work that has failed had come. */
  enum Phase {
    /** No member has served the client yet. */
    CONNECTING,
    /** A caller waits for the result. */
    CALLING,
    /** A long-lived object has worked, and no caller is there to try again. */
    ESTABLISHED
  }

  private static final Set<Kind> LIMITS = Set.of(Kind.QUOTA_EXCEEDED, Kind.TOO_LARGE, Kind.OVERLOADED);

  private Retries() {}

  /** Returns whether an error ends the work. Nothing else decides that, and the error's text plays no part. */
  static boolean isFinal(QuorateException error, Phase phase) {
    return switch (error.kind()) {
      case UNAVAILABLE, OUTCOME_UNKNOWN, OVERLOADED, THROTTLED -> false;
      // A token may be renewed late, but one that never worked is a mistake.
      case AUTH_FAILED -> phase == Phase.CONNECTING;
      // An operator can restore a right or raise a quota.
      case NO_AUTH, QUOTA_EXCEEDED, INTERNAL -> phase != Phase.ESTABLISHED;
      default -> true;
    };
  }

  /** Returns whether a request may have failed only because it needs a watch. */
  static boolean mayLackWatch(QuorateException error) {
    return switch (error.errorCause()) {
      case ERROR_CAUSE_WATCH_LIMIT -> true;
      // A member of release 0.7.0 does not say which limit was reached.
      case ERROR_CAUSE_UNSPECIFIED -> LIMITS.contains(error.kind());
      default -> false;
    };
  }

  /** Returns a delay of up to a second. The jitter keeps clients from returning together after an outage. */
  static Duration backOff(int failures, Random random) {
    long millis = 16L << Math.min(failures, 6);
    return Duration.ofMillis(random.nextLong(millis / 2, millis));
  }

  static Duration backOff(int failures) {
    return backOff(failures, ThreadLocalRandom.current());
  }
}
