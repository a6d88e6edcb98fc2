package quorate.client;

import com.google.protobuf.ByteString;
import java.util.List;
import java.util.Optional;
import java.util.regex.Pattern;
import quorate.client.v1.Create;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Multi;
import quorate.client.v1.Request;

/** The layout of a lock's queue, which all clients and the cluster's guards share. */
final class Contenders {
  /** The TTL that marks a lock's node, which the cluster deletes once it is unused. */
  private static final long LOCK_NODE_TTL_MILLIS = 1_096_496_923_467L;
  /** The names that Quorate, Curator, go-zookeeper and kazoo give their contenders. */
  private static final Pattern NAME = Pattern.compile("(?:lock-|__lock__|__rlock__|__READ__|__WRIT__)(-?\\d{1,18})$");

  private Contenders() {}

  /** Returns the write that joins the queue, and first creates the last {@code missing} nodes of the lock's path. */
  static Request.Builder join(String lock, ByteString value, int missing) {
    var own = Create.newBuilder().setPath(lock + "/lock-").setData(value);
    own.setMode(CreateMode.CREATE_MODE_EPHEMERAL_SEQUENTIAL);
    if (missing == 0) {
      return Request.newBuilder().setCreate(own);
    }
    var multi = Multi.newBuilder();
    for (String path = lock; multi.getOperationsCount() < missing; path = path.substring(0, path.lastIndexOf('/'))) {
      var create = multi.addOperationsBuilder(0).getCreateBuilder().setPath(path);
      if (path.equals(lock)) {
        create.setMode(CreateMode.CREATE_MODE_TTL).setTtlMs(LOCK_NODE_TTL_MILLIS);
      }
    }
    multi.addOperationsBuilder().setCreate(own);
    return Request.newBuilder().setMulti(multi);
  }

  /** Returns the contender just before {@code own}. Without one, {@code own} holds the lock. */
  static Optional<String> predecessor(List<String> names, String own) {
    if (names.size() == 1) {
      return Optional.empty();
    }
    long ownNumber = numberOf(own);
    long highest = -1;
    String predecessor = null;
    for (String name : names) {
      long number = numberOf(name);
      if (number > highest && number < ownNumber) {
        highest = number;
        predecessor = name;
      }
    }
    return Optional.ofNullable(predecessor);
  }

  /** Returns a child's place in the queue, or -1 if it is no contender. Numbers that have wrapped come last. */
  private static long numberOf(String name) {
    var parts = NAME.matcher(name);
    if (!parts.find()) {
      return -1;
    }
    long number = Long.parseLong(parts.group(1));
    return number == (int) number ? Integer.toUnsignedLong((int) number) : -1;
  }
}
