package quorate.client.internal.routing;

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
import java.util.stream.Collectors;
import quorate.client.Owner;
import quorate.client.v1.Balancing;
import quorate.client.v1.Policy;
import quorate.client.v1.RingPoints;
import quorate.client.v1.RoutingPlan;
import quorate.client.v1.RoutingPool;
import quorate.client.v1.RoutingTarget;
import quorate.client.v1.WatchRoutingResponse;
import quorate.client.v1.WatchShardsResponse;

/** An immutable copy of a service's routing table and shard holders, as a member has decided them. */
public final class Routes {
  static final Routes EMPTY = new Routes(new TreeMap<>(), RoutingPlan.getDefaultInstance(), new Owner[0], Map.of());

  private static final Ring OWN_RING = new Ring(0, false);

  private record Ring(long number, boolean isMaglev) {}

  final RoutingPlan plan;
  private final SortedMap<String, RoutingTarget> targets;
  /** Each shard's holder, or null. Empty unless the service is sharded. */
  private final Owner[] holders;
  /** Placements are built on first use, from those of an earlier copy. */
  private final Map<Ring, Placement> placements = new ConcurrentHashMap<>();
  private final Map<Ring, Placement> earlier;
  private List<RoutingTarget> callable;

  private Routes(
      SortedMap<String, RoutingTarget> targets, RoutingPlan plan, Owner[] holders, Map<Ring, Placement> earlier) {
    this.targets = targets;
    this.plan = plan;
    this.holders = holders;
    this.earlier = earlier;
  }

  Routes withRouting(WatchRoutingResponse response) {
    SortedMap<String, RoutingTarget> updated = response.getSnapshot() ? new TreeMap<>() : new TreeMap<>(targets);
    response.getRemovedList().forEach(updated::remove);
    response.getPutList().forEach(target -> updated.put(target.getId(), target));
    return new Routes(updated, response.hasPlan() ? response.getPlan() : plan, holders, reusable());
  }

  Routes withShards(WatchShardsResponse response) {
    Owner[] updated = Arrays.copyOf(holders, response.getShardCount());
    for (var route : response.getRoutesList()) {
      Owner holder = route.getInstanceId().isEmpty() ? null : new Owner(route.getInstanceId(), route.getEndpoint());
      route.getShardsList().forEach(shard -> updated[shard] = holder);
    }
    return new Routes(targets, plan, updated, reusable());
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
  public Optional<Owner> owner(String key) {
    if (holders.length > 0) {
      return Optional.ofNullable(holders[Xxh64.shardOf(key, holders.length)]);
    }
    String owner = placement(OWN_RING).find(Xxh64.hash(key), id -> true);
    return Optional.ofNullable(owner).map(id -> new Owner(id, targets.get(id).getEndpoint()));
  }

  /** Returns the members of the service's own ring. */
  public List<Owner> members() {
    var members = targets.values().stream().filter(Routes::isOnOwnRing);
    return members.map(target -> new Owner(target.getId(), target.getEndpoint())).toList();
  }

  /** Returns the targets that can get a request. A draining instance is in no tier, but may hold shards. */
  synchronized List<RoutingTarget> callable() {
    if (callable == null) {
      var holding = Arrays.stream(holders).filter(Objects::nonNull).map(Owner::id).collect(Collectors.toSet());
      callable = targets.values().stream()
          .filter(target -> holding.contains(target.getId()) || target.getGroup() != 0 || target.getRingsCount() > 0)
          .toList();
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

  private static RingPoints pointsOn(Ring ring, RoutingTarget target) {
    for (int index = 0; index < target.getRingsCount(); index++) {
      if (target.getRings(index).getRing() == ring.number()) {
        return target.getRings(index);
      }
    }
    return null;
  }
}
