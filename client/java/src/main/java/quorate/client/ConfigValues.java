package quorate.client;

import java.time.Instant;
import java.util.ArrayList;
import java.util.Comparator;
import java.util.List;
import java.util.Locale;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.function.Consumer;
import java.util.regex.Pattern;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.nodes.CacheFeed;
import quorate.client.internal.nodes.Nodes;
import quorate.client.internal.nodes.Replica;
import quorate.client.v1.Child;
import quorate.client.v1.WatchKind;

/** Reads and writes configuration values. Each is a node, whose children are its latest revisions. */
final class ConfigValues {
  private static final String ROOT = "/quorate/config";
  private static final String LABEL = "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?";
  private static final Pattern NAME = Pattern.compile(LABEL + "(\\." + LABEL + ")*");
  private static final int NAME_LENGTH_MAX = 253;
  private static final int VALUE_BYTES_MAX = 64 << 10;
  private static final int REVISIONS = 32;

  private final Nodes nodes;

  ConfigValues(Nodes nodes) {
    this.nodes = nodes.withoutChroot();
  }

  Optional<ConfigValue> get(String name) {
    return nodes.find(pathOf(name)).await().map(ConfigValues::valueOf);
  }

  Watch watch(String name, Consumer<Optional<ConfigValue>> listener) {
    String path = pathOf(name);
    var replica = new Replica();
    var isFirst = new AtomicBoolean(true);
    var feed = new CacheFeed(nodes, path, WatchKind.WATCH_KIND_PERSISTENT, update -> {
      boolean hasChanged = !replica.apply(update).isEmpty();
      if (isFirst.getAndSet(false) || hasChanged) {
        Callbacks.runGuarded(() -> listener.accept(Optional.ofNullable(replica.get(path)).map(ConfigValues::valueOf)));
      }
    });
    feed.start();
    return new Watch(feed.subscription);
  }

  List<ConfigRevision> history(String name) {
    var history = new ArrayList<ConfigRevision>();
    for (Child child : nodes.childrenWithData(pathOf(name)).await()) {
      if (!child.hasStat()) {
        throw new QuorateException(Kind.NO_AUTH, "cannot read the revision " + child.getName() + " of " + name);
      }
      if (child.getName().matches("0\\d{9}")) {
        var value = new ConfigValue(child.getData(), Integer.parseInt(child.getName()));
        var stat = child.getStat();
        history.add(new ConfigRevision(value, stat.getMzxid(), Instant.ofEpochMilli(stat.getMtimeMs())));
      }
    }
    return List.copyOf(history);
  }

  int rollBack(String name, int revision) {
    var earlier = nodes.get(pathOf(name) + "/" + nameOf(revision)).await();
    return put(name, earlier.getData().toByteArray(), OptionalInt.empty());
  }

  void delete(String name) {
    nodes.deleteRecursive(pathOf(name)).await();
  }

  int put(String name, byte[] value, OptionalInt expected) {
    String path = pathOf(name);
    if (value.length > VALUE_BYTES_MAX) {
      throw new QuorateException(Kind.TOO_LARGE, "the value exceeds " + VALUE_BYTES_MAX + " bytes");
    }
    return nodes.untilNoConflict(() -> {
      var transaction = new Transaction(nodes);
      var current = nodes.exists(path).await();
      int revision = current.map(stat -> stat.getVersion() + 2).orElse(1);
      if (expected.isPresent() && expected.getAsInt() != revision - 1) {
        String message = name + " is at revision " + (revision - 1) + ", not " + expected.getAsInt();
        throw new QuorateException(Kind.BAD_VERSION, message);
      }
      var newest = nameOf(revision);
      if (current.isEmpty()) {
        nodes.ensurePath(ROOT);
        transaction.create(path, value);
      } else {
        transaction.guardModified(path, current.get().getMzxid()).set(path, value);
        // A value that was copied without its version has revisions from this number on. They are the oldest.
        var kept = nodes.children(path).await().stream().filter(child -> child.matches("\\d+"))
            .sorted(Comparator.comparing(child -> child.compareTo(newest) < 0)).toList();
        var oldest = kept.subList(0, Math.max(kept.indexOf(newest) + 1, kept.size() + 1 - REVISIONS));
        oldest.forEach(child -> transaction.delete(path + "/" + child));
      }
      transaction.create(path + "/" + newest, value).commit();
      return revision;
    }, Kind.GUARD_FAILED, Kind.NODE_EXISTS, Kind.NO_NODE);
  }

  private static String nameOf(int revision) {
    return String.format(Locale.ROOT, "%010d", revision);
  }

  private static ConfigValue valueOf(Node node) {
    return new ConfigValue(node.data(), node.stat().getVersion() + 1);
  }

  private static String pathOf(String name) {
    if (name.length() > NAME_LENGTH_MAX || !NAME.matcher(name).matches()) {
      String rule = "must be DNS labels in lower case, separated by dots, with at most 253 characters";
      throw new QuorateException(Kind.BAD_ARGUMENTS, "the name \"" + name + "\" " + rule);
    }
    return ROOT + "/" + name;
  }
}
