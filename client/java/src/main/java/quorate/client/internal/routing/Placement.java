package quorate.client.internal.routing;

import java.util.List;
import java.util.function.Predicate;

/** An immutable assignment of hashes to instances, which is the same in all of Quorate's clients. */
interface Placement {
  /** An instance, the text that is hashed to place it, and its number of points or its weight. */
  record Member(String id, String key, int size) {}

  /** Returns the placement of these members, which are sorted by id. */
  Placement with(List<Member> members);

  /** Walks from the owner of a hash through its successors. Returns the first accepted id, or null. */
  String find(long hash, Predicate<String> isAccepted);
}
