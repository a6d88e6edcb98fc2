package quorate.client.internal.routing;

import java.math.BigInteger;
import java.util.List;
import java.util.function.Predicate;
import java.util.stream.IntStream;
import quorate.client.v1.Member;

/** A Maglev table, whose slots the members claim in turns, each in its own order and as often as its weight allows. */
final class Maglev implements Placement {
  static final Maglev EMPTY = new Maglev(List.of(), new int[0]);
  // Both sizes are prime, so that a member's order visits every slot.
  private static final int SLOTS_SMALL = 65_537;
  private static final int SLOTS_LARGE = 655_373;
  private static final int SLOTS_PER_MEMBER = 100;

  private final List<Member> members;
  private final int[] slots;

  private Maglev(List<Member> members, int[] slots) {
    this.members = members;
    this.slots = slots;
  }

  /** Fills a new table if the members differ, because each claim depends on all earlier ones. */
  @Override
  public Maglev with(List<Member> updated) {
    if (updated.equals(members)) {
      return this;
    }
    return updated.isEmpty() ? EMPTY : new Maglev(updated, fill(updated));
  }

  @Override
  public String find(long hash, Predicate<String> isAccepted) {
    for (int step = 0; step < slots.length; step++) {
      int slot = ((int) Long.remainderUnsigned(hash, slots.length) + step) % slots.length;
      String id = members.get(slots[slot]).id();
      if (isAccepted.test(id)) {
        return id;
      }
    }
    return null;
  }

  private static int[] fill(List<Member> members) {
    int size = members.size() * SLOTS_PER_MEMBER < SLOTS_SMALL ? SLOTS_SMALL : SLOTS_LARGE;
    int heaviest = members.stream().mapToInt(Member::size).max().orElseThrow();
    Cursor[] cursors = members.stream().map(member -> new Cursor(member, size)).toArray(Cursor[]::new);
    int[] slots = new int[size];
    var free = new FreeSlots(size);
    while (free.count > 0) {
      takeTurns(cursors, heaviest, free, slots);
    }
    return slots;
  }

  private static void takeTurns(Cursor[] cursors, int heaviest, FreeSlots free, int[] slots) {
    for (int index = 0; index < cursors.length && free.count > 0; index++) {
      Cursor cursor = cursors[index];
      cursor.credit += cursor.weight;
      if (cursor.credit >= heaviest) {
        cursor.credit -= heaviest;
        cursor.slot = free.claim(cursor.slot, cursor.skip);
        slots[cursor.slot] = index;
      }
    }
  }

  /** A member's position in its order of the slots. */
  private static final class Cursor {
    final int weight;
    final int skip;
    int credit;
    int slot;

    Cursor(Member member, int size) {
      weight = member.size();
      slot = (int) Long.remainderUnsigned(Xxh64.hash(member.key(), 0), size);
      skip = (int) Long.remainderUnsigned(Xxh64.hash(member.key(), 1), size - 1) + 1;
    }
  }

  /** Finds unclaimed slots, which takes most of the time. */
  private static final class FreeSlots {
    /** Probing for the last slots would take almost half of all probes, so this many are searched in a list. */
    private static final int LISTED_MAX = 256;

    int count;
    private final int size;
    /** A bit for each slot, so that all fit into the processor's cache. */
    private final long[] taken;
    private int[] listed;

    FreeSlots(int size) {
      this.size = size;
      count = size;
      taken = new long[size / 64 + 1];
    }

    /** Takes the first free slot of the sequence {@code start}, {@code start + skip}, and so on. */
    int claim(int start, int skip) {
      int slot = count > LISTED_MAX ? probe(start, skip) : removeNearest(start, skip);
      taken[slot >> 6] |= 1L << slot;
      count--;
      return slot;
    }

    private boolean isFree(int slot) {
      return (taken[slot >> 6] & (1L << slot)) == 0;
    }

    private int probe(int start, int skip) {
      int slot = start;
      while (!isFree(slot)) {
        // This is (slot + skip) % size, without a division or an unpredictable branch.
        int wrapped = slot + (skip - size);
        slot = wrapped + (size & (wrapped >> 31));
      }
      return slot;
    }

    private int removeNearest(int start, int skip) {
      if (listed == null) {
        listed = IntStream.range(0, size).filter(this::isFree).toArray();
      }
      // A slot is (slot - start) / skip steps away, modulo the size.
      long inverse = BigInteger.valueOf(skip).modInverse(BigInteger.valueOf(size)).longValue();
      int nearest = 0;
      long stepsMin = size;
      for (int index = 0; index < count; index++) {
        long steps = (listed[index] + size - start) * inverse % size;
        if (steps < stepsMin) {
          stepsMin = steps;
          nearest = index;
        }
      }
      int slot = listed[nearest];
      listed[nearest] = listed[count - 1];
      return slot;
    }
  }
}
