package quorate.client.internal.routing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.UnknownFieldSet;
import java.util.ArrayList;
import java.util.List;
import java.util.Random;
import java.util.TreeMap;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import quorate.client.v1.Balancing;
import quorate.client.v1.OutlierEjection;
import quorate.client.v1.Policy;
import quorate.client.v1.TrafficSplit;

class RoutesTest {
  @Test
  void aMergedRingEqualsANewOne() {
    var random = new Random(1);
    var members = new TreeMap<String, Placement.Member>();
    HashRing merged = HashRing.EMPTY;
    for (int change = 0; change < 100; change++) {
      // Few keys make members share points.
      String id = "id-" + random.nextInt(12);
      members.put(id, new Placement.Member(id, "key-" + random.nextInt(6), random.nextInt(80)));
      members.remove("id-" + random.nextInt(24));
      var list = List.copyOf(members.values());
      merged = merged.with(list);
      long hash = random.nextLong();
      assertEquals(walk(HashRing.EMPTY.with(list), hash), walk(merged, hash));
    }
  }

  @Test
  void aMaglevTableEqualsThatFromPlainProbing() {
    assertFilledByProbing(1, 65_537);
    assertFilledByProbing(7, 65_537);
    assertFilledByProbing(700, 655_373);
  }

  @Test
  void settingsOfALaterReleaseAreNoticed() {
    var unknown = UnknownFieldSet.newBuilder().mergeVarintField(99, 1).build();
    var policy = Policy.newBuilder().setBalancing(Balancing.BALANCING_MAGLEV);
    assertFalse(RouteFeed.hasUnknownSettings(policy.build()));
    assertTrue(RouteFeed.hasUnknownSettings(policy.clone().setBalancingValue(99).build()));
    policy.addSplit(TrafficSplit.newBuilder().setUnknownFields(unknown));
    assertTrue(RouteFeed.hasUnknownSettings(policy.build()));
  }

  @Test
  void ejectionsGrowAndEndInASlowStart() {
    var settings = OutlierEjection.newBuilder().setEjectionMs(1000).setSlowStartMs(4000).build();
    long second = TimeUnit.SECONDS.toNanos(1);
    var ejection = new Ejection();
    ejection.begin(settings, 0);
    assertFalse(ejection.advance(settings, 3 * second) || ejection.isActive);
    assertEquals(0.5, ejection.weightFactor);
    ejection.begin(settings, 3 * second);
    ejection.advance(settings, 5 * second - 1);
    assertTrue(ejection.isActive);
    assertTrue(ejection.advance(settings, 9 * second));
    // Ten quiet base times reset the duration.
    ejection.begin(settings, 15 * second);
    ejection.advance(settings, 16 * second);
    assertFalse(ejection.isActive);
  }

  private static void assertFilledByProbing(int count, int size) {
    var members = new ArrayList<Placement.Member>();
    int[] slots = new int[count];
    int[] skips = new int[count];
    for (int index = 0; index < count; index++) {
      String key = "host:" + index;
      members.add(new Placement.Member(key, key, 1));
      slots[index] = (int) Long.remainderUnsigned(Xxh64.hash(key, 0), size);
      skips[index] = (int) Long.remainderUnsigned(Xxh64.hash(key, 1), size - 1) + 1;
    }
    Maglev table = Maglev.EMPTY.with(members);
    boolean[] isTaken = new boolean[size];
    for (int turn = 0; turn < size; turn++) {
      int index = turn % count;
      while (isTaken[slots[index]]) {
        slots[index] = (slots[index] + skips[index]) % size;
      }
      isTaken[slots[index]] = true;
      assertEquals(members.get(index).id(), table.find(slots[index], id -> true));
    }
  }

  private static List<String> walk(Placement placement, long hash) {
    var visited = new ArrayList<String>();
    placement.find(hash, id -> !visited.add(id));
    return visited;
  }
}
