package quorate.client;

import java.util.ArrayList;
import java.util.Arrays;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Objects;
import java.util.Optional;
import java.util.Set;
import java.util.SortedMap;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import quorate.client.v1.Balancing;
import quorate.client.v1.GetRingResponse;
import quorate.client.v1.OutlierEjection;
import quorate.client.v1.Policy;
import quorate.client.v1.RingPoints;
import quorate.client.v1.RoutingPlan;
import quorate.client.v1.RoutingPool;
import quorate.client.v1.RoutingRule;
import quorate.client.v1.RoutingTarget;
import quorate.client.v1.RoutingTier;
import quorate.client.v1.WatchRoutingResponse;
import quorate.client.v1.WatchShardsResponse;

/** An immutable copy of a service's routing table and shard holders, as a member has decided them. */
final class Routes {
  static final Routes EMPTY =
      new Routes(new TreeMap<>(), RoutingPlan.getDefaultInstance(), new Owner[0], false, false, Map.of());

  /** The one group and the plan that stand for a bare ring: round robin, without ejection. */
  private static final long RING_GROUP = 1;
  private static final RoutingPlan RING_PLAN = RoutingPlan.newBuilder()
      .addRules(RoutingRule.newBuilder()
          .addTiers(RoutingTier.newBuilder().addGroups(RING_GROUP).addPools(RoutingPool.newBuilder().setWeight(1))))
      .setPolicy(Policy.newBuilder().setOutlier(OutlierEjection.getDefaultInstance()))
      .build();
  private static final Ring OWN_RING = new Ring(0, false);

  private record Ring(long number, boolean isMaglev) {}

  final RoutingPlan plan;
  /** Whether the table was made from the ring alone, because the member is older than 0.8.0. */
  final boolean isRingOnly;
  /** Whether the last full table had an instance with TLS. */
  final boolean hadTls;
  private final SortedMap<String, RoutingTarget> targets;
  /** Each shard's holder, or null. Empty unless the service is sharded. */
  private final Owner[] holders;
  /** Placements are built on first use, from those of an earlier copy. */
  private final Map<Ring, Placement> placements = new ConcurrentHashMap<>();
  private final Map<Ring, Placement> earlier;
  private List<RoutingTarget> callable;

  private Routes(SortedMap<String, RoutingTarget> targets, RoutingPlan plan, Owner[] holders, boolean isRingOnly,
      boolean hadTls, Map<Ring, Placement> earlier) {
    this.targets = targets;
    this.plan = plan;
    this.holders = holders;
    this.isRingOnly = isRingOnly;
    this.hadTls = hadTls;
    this.earlier = earlier;
  }

  Routes withRouting(WatchRoutingResponse response) {
    SortedMap<String, RoutingTarget> updated = response.getSnapshot() ? new TreeMap<>() : new TreeMap<>(targets);
    response.getRemovedList().forEach(updated::remove);
    response.getPutList().forEach(target -> updated.put(target.getId(), target));
    boolean hasTls = updated.values().stream().anyMatch(RoutingTarget::getTls);
    return new Routes(updated, response.hasPlan() ? response.getPlan() : plan, holders, false, hasTls, reusable());
  }

  Routes withRing(GetRingResponse response) {
    var updated = new TreeMap<String, RoutingTarget>();
    for (var member : response.getMembersList()) {
      var target = guess(member.getInstanceId(), member.getEndpoint())
          .setGroup(RING_GROUP)
          .setHashKey(member.getHashKey())
          .addRings(RingPoints.newBuilder().setPoints(member.getPoints()));
      updated.put(target.getId(), target.build());
    }
    // Failing over to an older member must not switch off the verification of instances.
    var kept = plan.toBuilder().clearRules().clearPolicy().clearEnforcesOwnership();
    return new Routes(updated, kept.mergeFrom(RING_PLAN).build(), holders, true, hadTls, reusable());
  }

  Routes withShards(WatchShardsResponse response) {
    Owner[] updated = Arrays.copyOf(holders, response.getShardCount());
    for (var route : response.getRoutesList()) {
      Owner holder = route.getInstanceId().isEmpty() ? null : new Owner(route.getInstanceId(), route.getEndpoint());
      route.getShardsList().forEach(shard -> updated[shard] = holder);
    }
    return new Routes(targets, plan, updated, isRingOnly, hadTls, reusable());
  }

  Policy policy() {
    return plan.getPolicy();
  }

  boolean balancesByKey() {
    Balancing balancing = policy().getBalancing();
    return balancing == Balancing.BALANCING_RING_HASH || balancing == Balancing.BALANCING_MAGLEV;
  }

  /** Returns 0 unless the service is sharded. */
  int shardCount() {
    return holders.length;
  }

  /** Returns the holder of the key's shard or, without shards, its owner on the service's own ring. */
  Optional<Owner> owner(String key) {
    if (holders.length > 0) {
      return Optional.ofNullable(holders[Shard.of(key, holders.length)]);
    }
    String owner = placement(OWN_RING).find(Xxh64.hash(key), id -> true);
    return Optional.ofNullable(owner).map(id -> new Owner(id, targets.get(id).getEndpoint()));
  }

  /** Returns the members of the service's own ring. */
  List<Owner> members() {
    var members = targets.values().stream().filter(Routes::isOnOwnRing);
    return members.map(target -> new Owner(target.getId(), target.getEndpoint())).toList();
  }

  /** Returns the targets that can get a request. A draining instance is in no tier, but may hold shards. */
  synchronized List<RoutingTarget> callable() {
    if (callable == null) {
      var holding = new HashMap<String, String>();
      Arrays.stream(holders).filter(Objects::nonNull).forEach(holder -> holding.put(holder.id(), holder.endpoint()));
      callable = new ArrayList<>();
      for (var target : targets.values()) {
        if (holding.remove(target.getId()) != null || target.getGroup() != 0 || target.getRingsCount() > 0) {
          callable.add(target);
        }
      }
      // A full table lacks a holder only until its next update.
      if (isRingOnly) {
        holding.forEach((id, endpoint) -> callable.add(guess(id, endpoint).build()));
      }
    }
    return callable;
  }

  Placement placement(RoutingPool pool) {
    return placement(ringOf(pool));
  }

  static boolean isOnOwnRing(RoutingTarget target) {
    return pointsOn(OWN_RING, target) != null;
  }

  private Placement placement(Ring ring) {
    Placement built = placements.get(ring);
    return built != null ? built : placements.computeIfAbsent(ring, this::build);
  }

  private Placement build(Ring ring) {
    var members = new ArrayList<Placement.Member>();
    for (var target : targets.values()) {
      RingPoints points = pointsOn(ring, target);
      if (points != null) {
        String key = target.getHashKey().isEmpty() ? target.getEndpoint() : target.getHashKey();
        int size = ring.isMaglev() ? Math.max(1, target.getWeight()) : points.getPoints();
        members.add(new Placement.Member(target.getId(), key, size));
      }
    }
    return earlier.getOrDefault(ring, ring.isMaglev() ? Maglev.EMPTY : HashRing.EMPTY).with(members);
  }

  /** Returns the latest placement of each ring that is still in use. */
  private Map<Ring, Placement> reusable() {
    var used = new HashSet<>(Set.of(OWN_RING));
    for (var rule : plan.getRulesList()) {
      rule.getTiersList().forEach(tier -> tier.getPoolsList().forEach(pool -> used.add(ringOf(pool))));
    }
    var latest = new HashMap<>(earlier);
    latest.putAll(placements);
    latest.keySet().retainAll(used);
    return latest;
  }

  private Ring ringOf(RoutingPool pool) {
    return new Ring(pool.getRing(), policy().getBalancing() == Balancing.BALANCING_MAGLEV);
  }

  /** Describes an instance without knowing its protocol. It uses TLS unless a newer member has indicated otherwise. */
  private RoutingTarget.Builder guess(String id, String endpoint) {
    RoutingTarget known = targets.get(id);
    boolean usesTls = known != null
        ? known.getTls()
        : targets.isEmpty() || targets.values().stream().anyMatch(RoutingTarget::getTls);
    return RoutingTarget.newBuilder().setId(id).setEndpoint(endpoint).setWeight(1).setTls(usesTls);
  }

  private static RingPoints pointsOn(Ring ring, RoutingTarget target) {
    for (int index = 0; index < target.getRingsCount(); index++) {
      if (target.getRings(index).getRing() == ring.number()) {
        return target.getRings(index);
      }
    }
    return null;
  }
}
