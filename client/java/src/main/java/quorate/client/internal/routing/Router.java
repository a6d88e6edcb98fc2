package quorate.client.internal.routing;

import java.time.Duration;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Function;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.OutlierEjection;
import quorate.client.v1.Policy;
import quorate.client.v1.RoutingTarget;

/** One caller's state for one service. It keeps the {@link Selection} current, and ejects instances that fail. */
final class Router {
  private static final OutlierEjection DEFAULT_OUTLIER = OutlierEjection.newBuilder()
      .setFailures(5).setEjectionMs(10_000).setEjectedPermilleMax(500).setSlowStartMs(10_000).build();
  /** How often ejections and slow starts advance. */
  private static final Duration TICK = Duration.ofMillis(250);

  final Limits limits = new Limits();
  private final Target.State initialState;
  private final Runnable wakeRequests;
  private final Map<List<Integer>, AtomicLong> turns = new ConcurrentHashMap<>();
  /** The instances that are ejected or in slow start. */
  private final Set<Target> recovering = new HashSet<>();
  private volatile Selection selection = new Selection(Routes.EMPTY, Map.of(), turns);
  private boolean isTicking;

  /** {@code wakeRequests} makes waiting requests choose again. The router calls it without holding its lock. */
  Router(Target.State initialState, Runnable wakeRequests) {
    this.initialState = initialState;
    this.wakeRequests = wakeRequests;
  }

  Selection selection() {
    return selection;
  }

  /** Returns whether a selection is still the latest, after any change that is in progress. */
  synchronized boolean isCurrent(Selection used) {
    return used == selection;
  }

  /** Applies a new table. An instance keeps its state unless it needs another connection. */
  synchronized void update(Routes routes, Function<RoutingTarget, InstanceSecurity> securities) {
    var targets = new HashMap<String, Target>(2 * routes.callable().size());
    for (var instance : routes.callable()) {
      InstanceSecurity security = securities.apply(instance);
      Target target = selection.targets.get(instance.getId());
      if (target == null || !target.endpoint.equals(instance.getEndpoint()) || !target.security.equals(security)) {
        target = new Target(instance, security, initialState);
      }
      targets.put(target.id, target);
    }
    selection = new Selection(routes, targets, turns);
    recovering.removeIf(target -> targets.get(target.id) != target);
    if (ejectedMax() == 0) {
      endEjections();
    }
  }

  void setState(Target target, Target.State state) {
    synchronized (this) {
      // The failures that ejected the instance were those of a process that has since ended.
      if (state == Target.State.READY && target.state == Target.State.FAILED) {
        target.failures.set(0);
        target.ejection.end();
        recovering.remove(target);
      }
      target.state = state;
      reselect();
    }
    wakeRequests.run();
  }

  OutlierEjection outlier() {
    Policy policy = selection.routes.policy();
    return policy.hasOutlier() ? policy.getOutlier() : DEFAULT_OUTLIER;
  }

  void countFailure(Target target) {
    if (Integer.compareUnsigned(target.failures.incrementAndGet(), outlier().getFailures()) >= 0 && tryEject(target)) {
      wakeRequests.run();
    }
  }

  /** Ends a request, which may make room for one that waits. */
  void release(Target target) {
    if (target.inFlight.getAndDecrement() >= selection.inFlightMax && limits.hasWaiting()) {
      wakeRequests.run();
    }
  }

  /** Returns all instances to service, which also stops the timer. */
  synchronized void endEjections() {
    recovering.forEach(target -> target.ejection.end());
    recovering.clear();
    reselect();
  }

  private synchronized boolean tryEject(Target target) {
    long ejected = recovering.stream().filter(each -> each.ejection.isActive).count();
    if (target.ejection.isActive || ejected >= ejectedMax() || selection.targets.get(target.id) != target) {
      return false;
    }
    target.failures.set(0);
    target.ejection.begin(outlier(), System.nanoTime());
    recovering.add(target);
    reselect();
    scheduleTick();
    return true;
  }

  private long ejectedMax() {
    boolean hasSoleOwners = selection.routes.plan.getEnforcesOwnership() || selection.routes.shardCount() > 0;
    if (hasSoleOwners || outlier().getFailures() == 0) {
      return 0;
    }
    return (long) selection.targets.size() * outlier().getEjectedPermilleMax() / 1000;
  }

  private void scheduleTick() {
    if (!isTicking && !recovering.isEmpty()) {
      isTicking = true;
      Waits.schedule(TICK, () -> Threads.BLOCKING.execute(this::tick));
    }
  }

  private void tick() {
    synchronized (this) {
      isTicking = false;
      recovering.removeIf(target -> target.ejection.advance(outlier(), System.nanoTime()));
      reselect();
      scheduleTick();
    }
    wakeRequests.run();
  }

  private void reselect() {
    selection = new Selection(selection.routes, selection.targets, turns);
  }
}
