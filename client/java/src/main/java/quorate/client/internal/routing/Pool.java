package quorate.client.internal.routing;

import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.DoubleUnaryOperator;
import java.util.function.IntToDoubleFunction;
import java.util.function.Predicate;
import quorate.client.v1.RoutingPool;
import quorate.client.v1.RoutingTarget;

/** Instances that share a part of a tier's requests, and the algorithms that pick one of them. */
final class Pool {
  /** The load of an instance that reports none, in thousandths. */
  private static final int UNKNOWN_LOAD = 500;
  /** The load of an instance at its capacity. Loads can be higher. */
  private static final int FULL_LOAD = 1000;
  /**
   * The largest margin between two loads, relative to the full or the higher load. With 1 or less, an idle instance
   * would take all requests from a full one, and the two would swap their loads with every report.
   */
  private static final double LOAD_MARGIN_MAX = 1.1;
  /** With key failover, a key passes over an instance that has this multiple of its share of the requests in flight. */
  private static final double LOAD_FACTOR = 1.25;

  record Member(RoutingTarget instance, Target target) {
    /** Returns the weight in thousandths, so that slow start can reduce a weight of 1. */
    long weight() {
      return Math.max(1, (long) (instance.getWeight() * 1000L * target.ejection.weightFactor));
    }
  }

  private final Routes routes;
  private final RoutingPool plan;
  private final AtomicLong turn;
  private final Predicate<Target> isAvailable;
  /** All members, if the policy balances by key. */
  private final Map<String, Member> byId = new HashMap<>();
  private final List<Member> ready = new ArrayList<>();
  private final Weights weights;
  /** An available member that has no connection yet, or null. */
  private Target connecting;

  Pool(Routes routes, RoutingPool plan, List<Member> members, Predicate<Target> isAvailable, AtomicLong turn) {
    this.routes = routes;
    this.plan = plan;
    this.turn = turn;
    this.isAvailable = isAvailable;
    if (routes.balancesByKey()) {
      members.forEach(member -> byId.put(member.target().id, member));
    }
    for (Member member : members) {
      if (!isAvailable.test(member.target())) {
        continue;
      }
      if (member.target().state == Target.State.READY) {
        ready.add(member);
      } else {
        connecting = member.target();
      }
    }
    weights = new Weights(ready.stream().mapToLong(Member::weight).toArray());
  }

  /** Returns the pool's share of its tier, which is 0 without an available instance. */
  long share() {
    return ready.isEmpty() && connecting == null ? 0 : Integer.toUnsignedLong(plan.getWeight());
  }

  /** Picks by the policy's algorithm. Returns an instance that is not preferred only if none is. */
  Target pick(Predicate<Target> isPreferred) {
    if (ready.isEmpty()) {
      return connecting;
    }
    Target picked = target(balance());
    if (isPreferred.test(picked)) {
      return picked;
    }
    int start = weights.random();
    for (int step = 0; step < ready.size(); step++) {
      Target other = target((start + step) % ready.size());
      if (isPreferred.test(other)) {
        return other;
      }
    }
    return picked;
  }

  /** Returns the owner of a hash, whatever its state, or null if no member has a point. */
  Target owner(long hash) {
    String id = routes.placement(plan).find(hash, byId::containsKey);
    return id == null ? null : byId.get(id).target();
  }

  /** Returns the owner of a hash, or its first successor that is available, preferred and not overloaded. */
  Target ownerOrSuccessor(long hash, Predicate<Target> isPreferred) {
    Predicate<Member> isSuitable = member -> member != null
        && isAvailable.test(member.target()) && isPreferred.test(member.target()) && !isOverloaded(member);
    // A walk that finds nothing would visit every point, so it ends once it has passed over all members.
    var passed = new HashSet<String>();
    String id = routes.placement(plan).find(hash, each -> isSuitable.test(byId.get(each))
        || (byId.containsKey(each) && passed.add(each) && passed.size() == byId.size()));
    return id == null || passed.size() == byId.size() ? pick(isPreferred) : byId.get(id).target();
  }

  private boolean isOverloaded(Member member) {
    int own = member.target().inFlight.get();
    if (own == 0) {
      return false;
    }
    long all = 1 + ready.stream().mapToLong(each -> each.target().inFlight.get()).sum();
    return own >= LOAD_FACTOR * all * member.weight() / weights.total();
  }

  private int balance() {
    return switch (routes.policy().getBalancing()) {
      case BALANCING_ROUND_ROBIN, UNRECOGNIZED -> Math.floorMod(turn.getAndIncrement(), ready.size());
      // Requests without a key get the same shares as keys do, and need no ring for that.
      case BALANCING_WEIGHTED_ROUND_ROBIN, BALANCING_RING_HASH, BALANCING_MAGLEV ->
          weights.inTurn(turn.getAndIncrement());
      case BALANCING_RANDOM -> ThreadLocalRandom.current().nextInt(ready.size());
      case BALANCING_WEIGHTED_RANDOM -> weights.random();
      // Idle instances tie, so that the weighted sample decides between them.
      case BALANCING_LEAST_REQUEST ->
          betterOfTwo(cost -> 0, index -> (double) target(index).inFlight.get() / weights.of(index));
      case BALANCING_PEAK_EWMA -> betterOfTwo(cost -> 0, this::expectedLatency);
      case BALANCING_LEAST_LOAD -> betterOfTwo(Pool::loadMargin, this::load);
    };
  }

  /** Samples two instances, and takes the second if it is better by more than the margin for the first's cost. */
  private int betterOfTwo(DoubleUnaryOperator margin, IntToDoubleFunction cost) {
    int first = weights.random();
    int second = weights.random();
    if (first == second) {
      second = (first + 1) % ready.size();
    }
    double own = cost.applyAsDouble(first);
    return cost.applyAsDouble(second) + margin.applyAsDouble(own) < own ? second : first;
  }

  /** Is random, so that a small difference moves only a few requests, although all callers see the same reports. */
  private static double loadMargin(double load) {
    return LOAD_MARGIN_MAX * Math.max(load, FULL_LOAD) * Math.sqrt(ThreadLocalRandom.current().nextDouble());
  }

  private double expectedLatency(int index) {
    int inFlight = target(index).inFlight.get();
    double latency = target(index).latencyNanos();
    if (Double.isNaN(latency)) {
      // A new instance gets one request at once, but no more until it has responded. Streams only break ties.
      latency = inFlight > target(index).streams.get() ? Long.MAX_VALUE : 1;
    }
    return latency * (inFlight + 1);
  }

  private double load(int index) {
    RoutingTarget instance = ready.get(index).instance();
    return instance.hasLoad() ? instance.getLoad() : UNKNOWN_LOAD;
  }

  private Target target(int index) {
    return ready.get(index).target();
  }
}
