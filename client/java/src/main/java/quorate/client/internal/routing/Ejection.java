package quorate.client.internal.routing;

import java.util.concurrent.TimeUnit;
import quorate.client.v1.OutlierEjection;

/** The ejection of a failing instance, and its slow start afterwards. Times are those of {@code System.nanoTime}. */
final class Ejection {
  /** The nth ejection lasts n times the base time, up to this factor. As long a time without one resets n. */
  private static final int FACTOR_MAX = 10;
  private static final double WEIGHT_FACTOR_MIN = 0.1;

  volatile boolean isActive;
  /** The part of its weight that the instance has regained. */
  volatile double weightFactor = 1;
  private int count;
  private long endsAt;

  void begin(OutlierEjection settings, long now) {
    long base = nanos(settings.getEjectionMs());
    count = now - endsAt >= base * FACTOR_MAX ? 1 : Math.min(count + 1, FACTOR_MAX);
    endsAt = now + base * count;
    isActive = true;
  }

  /** Updates the state, and returns whether the instance has its full weight again. */
  boolean advance(OutlierEjection settings, long now) {
    long sinceEnd = now - endsAt;
    long slowStart = nanos(settings.getSlowStartMs());
    if (sinceEnd >= slowStart) {
      end();
      return true;
    }
    isActive = sinceEnd < 0;
    weightFactor = Math.max(WEIGHT_FACTOR_MIN, (double) sinceEnd / slowStart);
    return false;
  }

  void end() {
    isActive = false;
    weightFactor = 1;
  }

  private static long nanos(int millis) {
    return TimeUnit.MILLISECONDS.toNanos(Integer.toUnsignedLong(millis));
  }
}
