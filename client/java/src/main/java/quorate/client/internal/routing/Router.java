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
import java.util.function.LongSupplier;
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
  final RequestQueue queue = new RequestQueue();
  /** Returns nanoseconds, as {@code System.nanoTime} does. */
  final LongSupplier clock;
  /** If the application connects, every instance counts as connected. */
  private final boolean seesConnections;
  private final Runnable wakeRequests;
  private final Map<List<Integer>, AtomicLong> turns = new ConcurrentHashMap<>();
  /** The instances that are ejected or in slow start. */
  private final Set<Target> recovering = new HashSet<>();
  private volatile Selection selection = new Selection(Routes.EMPTY, Map.of(), turns);
  private boolean isTicking;

  /** {@code wakeRequests} makes waiting requests choose again. The router calls it without holding its lock. */
  Router(boolean seesConnections, LongSupplier clock, Runnable wakeRequests) {
    this.seesConnections = seesConnections;
    this.clock = clock;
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
        target = new Target(instance, security, seesConnections ? Target.State.CONNECTING : Target.State.READY, clock);
      }
      targets.put(target.id, target);
    }
    selection = new Selection(routes, targets, turns);
    recovering.removeIf(target -> targets.get(target.id) != target);
    if (!allowsEjection() || (seesConnections && ejectedMax() == 0)) {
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
    target.failures.incrementAndGet();
    if (isFailing(target) && tryEject(target)) {
      wakeRequests.run();
    }
  }

  /** Ends a request, which may make room for one that waits. */
  void release(Target target) {
    if (queue.release(selection, target)) {
      wakeRequests.run();
    }
  }

  /** Gives up a request's place in the queue, if it has one. */
  void stopWaiting(Selection.Request request) {
    Selection.Choice granted = queue.leave(request);
    if (granted != null) {
      release(granted.target());
    }
  }

  /** Returns all instances to service, which also stops the timer. */
  synchronized void endEjections() {
    recovering.forEach(target -> target.ejection.end());
    recovering.clear();
    reselect();
  }

  private boolean isFailing(Target target) {
    return Integer.compareUnsigned(target.failures.get(), outlier().getFailures()) >= 0;
  }

  private synchronized boolean tryEject(Target target) {
    if (!allowsEjection() || target.ejection.isActive || selection.targets.get(target.id) != target) {
      return false;
    }
    boolean isWithinLimit = recovering.stream().filter(each -> each.ejection.isActive).count() < ejectedMax();
    List<Target> outliers = isWithinLimit ? List.of(target) : failingPools();
    if (outliers.isEmpty()) {
      return false;
    }
    for (Target outlier : outliers) {
      outlier.failures.set(0);
      outlier.ejection.begin(outlier(), clock.getAsLong());
      recovering.add(outlier);
    }
    reselect();
    scheduleTick();
    return true;
  }

  /**
   * Returns the instances of each pool that fails as a whole, if another pool works. Where the application connects,
   * such a pool may be unreachable, and the limit of ejections would keep its requests from a standby.
   */
  private List<Target> failingPools() {
    if (seesConnections) {
      return List.of();
    }
    record PoolId(long group, String release) {}
    var rules = selection.routes.plan.getRulesList().stream();
    boolean isSplit = rules.flatMap(rule -> rule.getTiersList().stream()).anyMatch(Selection::isSplit);
    var failing = new HashMap<Target, PoolId>();
    var working = new HashSet<PoolId>();
    for (var instance : selection.routes.callable()) {
      Target target = selection.targets.get(instance.getId());
      if (target.ejection.isActive) {
        continue;
      }
      var pool = new PoolId(instance.getGroup(), isSplit ? instance.getRelease() : "");
      if (isFailing(target)) {
        failing.put(target, pool);
      } else {
        working.add(pool);
      }
    }
    failing.values().removeAll(working);
    return working.isEmpty() ? List.of() : List.copyOf(failing.keySet());
  }

  private boolean allowsEjection() {
    boolean hasSoleOwners = selection.routes.plan.getEnforcesOwnership() || selection.routes.shardCount() > 0;
    return !hasSoleOwners && outlier().getFailures() != 0 && outlier().getEjectedPermilleMax() != 0;
  }

  private long ejectedMax() {
    return (long) selection.targets.size() * outlier().getEjectedPermilleMax() / 1000;
  }

  private void scheduleTick() {
    if (!isTicking && !recovering.isEmpty()) {
      isTicking = true;
      Waits.schedule(TICK, () -> Threads.BLOCKING.execute(this::tick));
    }
  }

  /** Advances ejections and slow starts. */
  void tick() {
    synchronized (this) {
      isTicking = false;
      recovering.removeIf(target -> target.ejection.advance(outlier(), clock.getAsLong()));
      reselect();
      scheduleTick();
    }
    wakeRequests.run();
  }

  private void reselect() {
    selection = new Selection(selection.routes, selection.targets, turns);
  }
}
