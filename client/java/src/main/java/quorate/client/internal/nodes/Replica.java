package quorate.client.internal.nodes;

import java.util.AbstractMap;
import java.util.AbstractSet;
import java.util.ArrayList;
import java.util.Collection;
import java.util.Collections;
import java.util.Iterator;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.Set;
import java.util.Spliterator;
import java.util.TreeMap;
import java.util.function.Function;
import quorate.client.Node;

/** The nodes of a cache, as a read-only map. Each lookup or iteration sees an update wholly or not at all. */
public final class Replica extends AbstractMap<String, Node> {
  private final NavigableMap<String, Node> nodes = new TreeMap<>();
  /** The copy that iterations share until the next update, or null. */
  private Map<String, Node> snapshot;

  /** Applies an update, and returns the part of it that has changed anything. */
  public synchronized Map<String, Optional<Node>> apply(CacheFeed.Update update) {
    snapshot = null;
    var changes = new LinkedHashMap<String, Optional<Node>>();
    if (update.isSnapshot()) {
      var omitted = nodes.descendingKeySet().stream().filter(path -> !update.nodes().containsKey(path));
      omitted.forEach(path -> changes.put(path, Optional.empty()));
      changes.keySet().forEach(nodes::remove);
    }
    update.nodes().forEach((path, node) -> {
      if (node.isEmpty() ? nodes.remove(path) != null : differ(nodes.put(path, node.get()), node.get())) {
        changes.put(path, node);
      }
    });
    return changes;
  }

  /** Returns a node's children, sorted by name. */
  public synchronized List<Node> children(String path) {
    String prefix = path.equals("/") ? path : path + "/";
    var children = new ArrayList<Node>();
    var next = nodes.higherEntry(prefix);
    while (next != null && next.getKey().startsWith(prefix)) {
      int slash = next.getKey().indexOf('/', prefix.length());
      if (slash < 0) {
        children.add(next.getValue());
        next = nodes.higherEntry(next.getKey());
      } else {
        // '0' follows '/', so this skips the child's descendants.
        next = nodes.ceilingEntry(next.getKey().substring(0, slash) + '0');
      }
    }
    return children;
  }

  @Override
  public synchronized Node get(Object path) {
    return nodes.get(path);
  }

  @Override
  public boolean containsKey(Object path) {
    return get(path) != null;
  }

  @Override
  public synchronized int size() {
    return nodes.size();
  }

  @Override
  public Set<Map.Entry<String, Node>> entrySet() {
    return view(Map::entrySet);
  }

  @Override
  public Set<String> keySet() {
    return view(Map::keySet);
  }

  @Override
  public Collection<Node> values() {
    return view(Map::values);
  }

  private static boolean differ(Node old, Node node) {
    return old == null || old.stat().getMzxid() != node.stat().getMzxid() || !old.data().equals(node.data());
  }

  private synchronized Map<String, Node> snapshot() {
    if (snapshot == null) {
      snapshot = Collections.unmodifiableMap(new TreeMap<>(nodes));
    }
    return snapshot;
  }

  private <T> Set<T> view(Function<Map<String, Node>, Collection<T>> part) {
    return new AbstractSet<>() {
      @Override
      public Iterator<T> iterator() {
        return part.apply(snapshot()).iterator();
      }

      /** The default would take the size and the elements from different states. */
      @Override
      public Spliterator<T> spliterator() {
        return part.apply(snapshot()).spliterator();
      }

      @Override
      public boolean contains(Object element) {
        return part.apply(snapshot()).contains(element);
      }

      @Override
      public int size() {
        return Replica.this.size();
      }
    };
  }
}
