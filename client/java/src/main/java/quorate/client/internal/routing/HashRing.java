package quorate.client.internal.routing;

import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.function.Predicate;
import quorate.client.v1.Member;

/**
 * A consistent hash ring: a hash belongs to the first point at or after it. The ring is divided into arcs of equal
 * length, so that an update copies only the arcs in which points change.
 */
final class HashRing implements Placement {
  private static final int ARC_BITS = 12;
  private static final int ARCS = 1 << ARC_BITS;
  static final HashRing EMPTY = new HashRing(Map.of(), Collections.nCopies(ARCS, List.of()));

  private record Point(long hash, String id) implements Comparable<Point> {
    @Override
    public int compareTo(Point other) {
      return hash == other.hash ? id.compareTo(other.id) : Long.compareUnsigned(hash, other.hash);
    }
  }

  private final Map<String, Member> members;
  private final List<List<Point>> arcs;

  private HashRing(Map<String, Member> members, List<List<Point>> arcs) {
    this.members = members;
    this.arcs = arcs;
  }

  @Override
  public HashRing with(List<Member> updated) {
    var byId = new HashMap<String, Member>(2 * updated.size());
    updated.forEach(member -> byId.put(member.id(), member));
    var merged = new ArrayList<>(arcs);
    difference(members, byId).forEach((index, removed) -> {
      var arc = new ArrayList<>(merged.get(index));
      removed.forEach(point -> arc.remove(position(arc, point)));
      merged.set(index, arc);
    });
    difference(byId, members).forEach((index, added) -> {
      var arc = new ArrayList<>(merged.get(index));
      added.forEach(point -> arc.add(position(arc, point), point));
      merged.set(index, arc);
    });
    return new HashRing(byId, merged);
  }

  @Override
  public String find(long hash, Predicate<String> isAccepted) {
    int first = arcOf(hash);
    int start = position(arcs.get(first), new Point(hash, ""));
    // The walk ends in the arc in which it began, with the points before the hash.
    for (int step = 0; step <= ARCS; step++) {
      List<Point> arc = arcs.get((first + step) % ARCS);
      for (int index = step == 0 ? start : 0; index < arc.size(); index++) {
        if (isAccepted.test(arc.get(index).id())) {
          return arc.get(index).id();
        }
      }
    }
    return null;
  }

  /** Returns the points that {@code members} have and {@code others} lack, by arc. */
  private static Map<Integer, List<Point>> difference(Map<String, Member> members, Map<String, Member> others) {
    var points = new HashMap<Integer, List<Point>>();
    for (Member member : members.values()) {
      Member other = others.get(member.id());
      int shared = other != null && other.key().equals(member.key()) ? other.size() : 0;
      for (int number = shared; number < member.size(); number++) {
        long hash = Xxh64.hash(member.key() + "_" + number);
        points.computeIfAbsent(arcOf(hash), arc -> new ArrayList<>()).add(new Point(hash, member.id()));
      }
    }
    return points;
  }

  private static int arcOf(long hash) {
    return (int) (hash >>> (Long.SIZE - ARC_BITS));
  }

  private static int position(List<Point> arc, Point point) {
    int found = Collections.binarySearch(arc, point);
    return found < 0 ? -found - 1 : found;
  }
}
