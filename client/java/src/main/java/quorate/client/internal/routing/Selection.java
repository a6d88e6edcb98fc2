package quorate.client.internal.routing;

import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.function.Predicate;
import quorate.client.v1.HeaderMatch;
import quorate.client.v1.RoutingPool;
import quorate.client.v1.RoutingRule;
import quorate.client.v1.RoutingTier;

/**
 * Applies a routing table to requests, as routing.proto describes. The {@link Router} replaces it whenever the table or
 * the state of an instance changes. That is cheap, because a tier is only built once a request reaches it.
 */
final class Selection {
  /** A request. The key may be null, and {@code header} returns null for a header that is absent. */
  interface Request {
    String key();

    String path();

    String header(String name);

    /** Returns whether another attempt of the request has failed on an instance, or still runs there. */
    default boolean hasTried(Target target) {
      return false;
    }
  }

  enum Verdict {
    RESERVED,
    /** The request must wait for a connection, or for its shard's next holder. */
    PENDING,
    /** The request must queue for capacity under the circuit breaker. */
    BUSY,
    /** That queue is full. */
    OVERFLOWED,
    FAILED
  }

  /** The target is null if the request has none. */
  record Choice(Verdict verdict, Target target) {}

  /** Which instances count as available. A request tries all tiers under one standard before it lowers that. */
  private enum Standard implements Predicate<Target> {
    HEALTHY,
    /** An instance that is ejected or slow to connect is better than a certain failure. */
    LAST_RESORT;

    @Override
    public boolean test(Target target) {
      return switch (target.state) {
        case READY, CONNECTING -> this == LAST_RESORT || !target.ejection.isActive;
        case OVERDUE -> this == LAST_RESORT;
        case FAILED -> false;
      };
    }
  }

  final Routes routes;
  final Map<String, Target> targets;
  /** The most requests that may be in flight to one instance. */
  final int inFlightMax;
  /** The position of each tier and pool in its rotation, which outlasts a selection. */
  private final Map<List<Integer>, AtomicLong> turns;
  /** By rule, tier and standard. Threads may race to build a tier, which is harmless because its fields are final. */
  private final Tier[][][] tiers;

  Selection(Routes routes, Map<String, Target> targets, Map<List<Integer>, AtomicLong> turns) {
    this.routes = routes;
    this.targets = targets;
    this.turns = turns;
    int limit = routes.policy().getCircuitBreaker().getRequests();
    inFlightMax = routes.policy().hasCircuitBreaker() && limit >= 0 ? limit : Integer.MAX_VALUE;
    tiers = routes.plan.getRulesList().stream()
        .map(rule -> new Tier[rule.getTiersCount()][Standard.values().length])
        .toArray(Tier[][][]::new);
  }

  /** Chooses the instance for a request, and counts the request as in flight if it can be sent. */
  Choice reserve(Request request) {
    Choice choice = tryReserve(request, target -> hasRoom(target) && !request.hasTried(target));
    // An instance that the request has tried may be the only one with capacity.
    return choice.verdict() == Verdict.BUSY ? tryReserve(request, this::hasRoom) : choice;
  }

  /** Returns why a request has no instance. */
  Status failure() {
    var failed = targets.values().stream().filter(target -> target.state == Target.State.FAILED).findAny();
    return failed.map(target -> target.failure)
        .orElse(Status.UNAVAILABLE.withDescription("the service has no usable instance"));
  }

  private boolean hasRoom(Target target) {
    return target.inFlight.get() < inFlightMax;
  }

  private Choice tryReserve(Request request, Predicate<Target> isPreferred) {
    Target target = choose(request, isPreferred);
    if (target == null) {
      // A shard without a holder is about to get one, unless there is no instance to take it.
      boolean isMoving = request.key() != null && routes.shardCount() > 0 && !targets.isEmpty();
      return new Choice(isMoving ? Verdict.PENDING : Verdict.FAILED, null);
    }
    Verdict verdict = switch (target.state) {
      case READY -> target.tryBegin(inFlightMax) ? Verdict.RESERVED : Verdict.BUSY;
      case CONNECTING, OVERDUE -> Verdict.PENDING;
      case FAILED -> Verdict.FAILED;
    };
    return new Choice(verdict, target);
  }

  /** Returns the instance for a request, or null. It is unconnected or not preferred only without an alternative. */
  private Target choose(Request request, Predicate<Target> isPreferred) {
    // Only the registry moves such a key: no other instance stands in for an unreachable owner.
    if (request.key() != null && (routes.shardCount() > 0 || !routes.balancesByKey())) {
      return routes.owner(request.key()).map(owner -> targets.get(owner.id())).orElse(null);
    }
    // Errors must not move requests to a release with the weight 0, so the split holds while it has any connection.
    Target target = choose(request, false, isPreferred);
    return target != null ? target : choose(request, true, isPreferred);
  }

  private Target choose(Request request, boolean ignoresSplit, Predicate<Target> isPreferred) {
    Target target = choose(request, Standard.HEALTHY, ignoresSplit, isPreferred);
    return target != null ? target : choose(request, Standard.LAST_RESORT, ignoresSplit, isPreferred);
  }

  private Target choose(Request request, Standard standard, boolean ignoresSplit, Predicate<Target> isPreferred) {
    // Routes do not apply to a sharded service. The last rule is not a route.
    int first = routes.shardCount() > 0 ? Math.max(0, tiers.length - 1) : 0;
    for (int rule = first; rule < tiers.length; rule++) {
      if (!matches(routes.plan.getRules(rule), request)) {
        continue;
      }
      for (int index = 0; index < tiers[rule].length; index++) {
        RoutingRule plan = routes.plan.getRules(rule);
        if (!ignoresSplit && isSplit(plan.getTiers(0)) && !isSplit(plan.getTiers(index))) {
          continue;
        }
        Target target = choose(tier(rule, index, standard), request.key(), isPreferred);
        if (target != null) {
          return target;
        }
      }
    }
    return null;
  }

  private Target choose(Tier tier, String key, Predicate<Target> isPreferred) {
    if (key == null) {
      return tier.isAvailable() ? tier.next().pick(isPreferred) : null;
    }
    long hash = Xxh64.hash(key);
    Target owner = routes.plan.getEnforcesOwnership() ? tier.owner(hash).owner(hash) : null;
    if (owner != null || !tier.isAvailable()) {
      return owner;
    }
    return tier.ownerOrSubstitute(hash).ownerOrSuccessor(hash, isPreferred);
  }

  private Tier tier(int rule, int index, Standard standard) {
    Tier tier = tiers[rule][index][standard.ordinal()];
    if (tier == null) {
      RoutingTier plan = routes.plan.getRules(rule).getTiers(index);
      var pools = new ArrayList<Pool>();
      for (var pool : plan.getPoolsList()) {
        pools.add(new Pool(routes, pool, members(plan, pool), standard, turn(rule, index, pools.size())));
      }
      tier = new Tier(plan, pools, turn(rule, index));
      tiers[rule][index][standard.ordinal()] = tier;
    }
    return tier;
  }

  private List<Pool.Member> members(RoutingTier tier, RoutingPool pool) {
    return routes.callable().stream()
        .filter(instance -> tier.getGroupsList().contains(instance.getGroup()))
        .filter(instance -> !pool.hasRelease() || pool.getRelease().equals(instance.getRelease()))
        .map(instance -> new Pool.Member(instance, targets.get(instance.getId())))
        .toList();
  }

  /** Returns a counter that starts at random, so that callers do not all begin with the same instance. */
  private AtomicLong turn(Integer... position) {
    return turns.computeIfAbsent(List.of(position), unused -> new AtomicLong(ThreadLocalRandom.current().nextInt()));
  }

  static boolean isSplit(RoutingTier tier) {
    return tier.getPoolsCount() > 0 && tier.getPools(0).hasRelease();
  }

  private static boolean matches(RoutingRule rule, Request request) {
    for (HeaderMatch header : rule.getHeadersList()) {
      String value = request.header(header.getName());
      if (value == null || (header.hasValue() && !header.getValue().equals(value))) {
        return false;
      }
    }
    return rule.getPrefix().isEmpty() || request.path().startsWith(rule.getPrefix());
  }
}
