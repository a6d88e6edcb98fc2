package quorate.client.internal.routing;

import java.util.HashMap;
import java.util.LinkedHashSet;
import java.util.Map;
import java.util.Set;
import quorate.client.internal.routing.Selection.Choice;
import quorate.client.internal.routing.Selection.Request;
import quorate.client.internal.routing.Selection.Verdict;

/**
 * The requests that wait for capacity under the circuit breaker, oldest first. The policy limits their number. The lock
 * also makes choosing an instance and counting the request one step.
 */
final class RequestQueue {
  private final Set<Request> waiting = new LinkedHashSet<>();
  /** The capacity that is reserved for requests that have not woken up yet. */
  private final Map<Request, Choice> granted = new HashMap<>();
  /** Spares requests the lock until the service has had a circuit breaker. */
  private volatile boolean isUsed;

  /** Chooses a request's instance. After {@code BUSY}, the request must try again, or {@link #leave}. */
  Choice reserve(Selection selection, Request request) {
    if (!isUsed && !selection.routes.policy().hasCircuitBreaker()) {
      return selection.reserve(request);
    }
    synchronized (this) {
      isUsed = true;
      Choice choice = granted.containsKey(request) ? granted.remove(request) : selection.reserve(request);
      if (choice.verdict() != Verdict.BUSY) {
        waiting.remove(request);
      } else if (waiting.size() < Integer.toUnsignedLong(selection.routes.policy().getCircuitBreaker().getPending())) {
        waiting.add(request);
      } else if (!waiting.contains(request)) {
        return new Choice(Verdict.OVERFLOWED, null);
      }
      return choice;
    }
  }

  /**
   * Ends a request, and returns whether others were waiting. Reserves the capacity for the oldest request that can use
   * it, because a new request would take the capacity before that one has woken up.
   */
  boolean release(Selection selection, Target target) {
    if (!isUsed) {
      target.inFlight.decrementAndGet();
      return isUsed;
    }
    synchronized (this) {
      target.inFlight.decrementAndGet();
      for (Request request : waiting) {
        Choice choice = selection.reserve(request);
        if (choice.verdict() == Verdict.RESERVED) {
          waiting.remove(request);
          granted.put(request, choice);
          return true;
        }
      }
      return !waiting.isEmpty();
    }
  }

  /** Ends a request's wait, and returns the capacity that was reserved for it, or null. */
  Choice leave(Request request) {
    if (!isUsed) {
      return null;
    }
    synchronized (this) {
      waiting.remove(request);
      return granted.remove(request);
    }
  }
}
