package quorate.client;

import java.time.Duration;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Future;

/** A period in which a session or lease was renewed without a gap. Its holdings end with it, and it never resumes. */
final class Validity {
  private final Loop loop;
  private final Set<Holding> holdings = ConcurrentHashMap.newKeySet();
  private long untilNanos = System.nanoTime();
  private Future<?> timer;

  /** Creates a period that has ended. */
  Validity(Loop loop) {
    this.loop = loop;
  }

  synchronized Duration remaining() {
    return Duration.ofNanos(Math.max(0, untilNanos - System.nanoTime()));
  }

  boolean hasEnded() {
    return remaining().isZero();
  }

  /** Extends this period and returns it, or returns a new one if this one has ended. */
  synchronized Validity renewedUntil(long nanos) {
    if (hasEnded()) {
      var next = new Validity(loop);
      next.untilNanos = nanos;
      next.check();
      return next;
    }
    if (nanos - untilNanos > 0) {
      untilNanos = nanos;
    }
    return this;
  }

  void add(Holding holding) {
    holdings.add(holding);
    if (hasEnded()) {
      holding.end();
    }
  }

  void remove(Holding holding) {
    holdings.remove(holding);
  }

  void end() {
    synchronized (this) {
      untilNanos = System.nanoTime();
    }
    if (timer != null) {
      timer.cancel(false);
    }
    holdings.forEach(Holding::end);
  }

  private void check() {
    if (hasEnded()) {
      end();
    } else {
      timer = loop.schedule(remaining(), this::check);
    }
  }
}
