package quorate.client;

import java.util.List;
import java.util.function.Predicate;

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
    boolean[] isTaken = new boolean[size];
    int free = size;
    while (free > 0) {
      for (int index = 0; index < cursors.length && free > 0; index++) {
        Cursor cursor = cursors[index];
        cursor.credit += cursor.weight;
        if (cursor.credit >= heaviest) {
          cursor.credit -= heaviest;
          slots[cursor.claim(isTaken)] = index;
          free--;
        }
      }
    }
    return slots;
  }

  /** A member's position in its order of the slots. */
  private static final class Cursor {
    final int weight;
    int credit;
    private final int skip;
    private int slot;

    Cursor(Member member, int size) {
      weight = member.size();
      slot = (int) Long.remainderUnsigned(Xxh64.hash(member.key(), 0), size);
      skip = (int) Long.remainderUnsigned(Xxh64.hash(member.key(), 1), size - 1) + 1;
    }

    int claim(boolean[] isTaken) {
      while (isTaken[slot]) {
        slot = (slot + skip) % isTaken.length;
      }
      isTaken[slot] = true;
      return slot;
    }
  }
}
