package quorate.client;

import java.lang.System.Logger.Level;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.NavigableMap;
import java.util.Optional;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.EventKind;
import quorate.client.v1.NodeData;
import quorate.client.v1.Reply;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

/**
 * A local copy of a subtree, which follows the cluster at the cost of only what changes. It keeps its last state during
 * an outage, and reloads if it has missed changes. Reading it makes no request, and can show part of a transaction.
 * It omits the descendants that the client may not read.
 */
public final class TreeCache implements AutoCloseable {
  private final Nodes source;
  private final String root;
  private final boolean isRecursive;
  private final BiConsumer<String, Optional<Node>> listener;
  private final Watch watch;
  private final NavigableMap<String, Node> nodes = new ConcurrentSkipListMap<>();
  /** The zxid at which a node was read, if events before it may still arrive. Only the watch's mailbox uses it. */
  private final Map<String, Long> readAt = new HashMap<>();
  private boolean hasLoaded;
  /** Counts the interruptions, so that a catch-up before the latest one does not count. */
  private long interruptions;

  TreeCache(Nodes source, String root, boolean isRecursive, BiConsumer<String, Optional<Node>> listener) {
    this.source = source;
    this.root = root;
    this.isRecursive = isRecursive;
    this.listener = listener;
    watch = new Watch(source.session.calls, root);
    // Each page has its own timeout, so that a large tree can take longer.
    var scan = new Scan(source, root, isRecursive);
    var found = scan.await(source.session.calls.loop);
    watch.start(() -> follow(found, scan.zxid)).awaitStarted();
  }

  /** Reports a single node or its absence, and then each change. */
  static Watch ofNode(Nodes source, String path, Consumer<Optional<Node>> listener) {
    return new TreeCache(source, path, false, (changed, node) -> listener.accept(node)).watch;
  }

  /** Returns the node with this path. */
  public Optional<Node> get(String path) {
    return Optional.ofNullable(nodes.get(path));
  }

  /** Returns a node's children, sorted by name. */
  public List<Node> children(String path) {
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

  /** Returns a live, read-only view of all nodes including the root, sorted by path. */
  public Map<String, Node> nodes() {
    return Collections.unmodifiableMap(nodes);
  }

  /** Returns whether the copy is interrupted, catching up or closed. */
  public boolean isStale() {
    return watch.mailbox.isClosed() || fault().isPresent();
  }

  /** Returns the error that keeps the copy from being current. */
  public Optional<QuorateException> fault() {
    return watch.fault();
  }

  /** Stops following the subtree. */
  @Override
  public void close() {
    watch.close();
  }

  private void reload() {
    var scan = new Scan(source, root, isRecursive);
    watch.unsubscribe = () -> scan.giveUp(QuorateException.closed());
    scan.then(found -> follow(found, scan.zxid), error -> watch.failed(error, this::reload));
  }

  private void follow(Map<String, Scan.Found> found, long zxid) {
    watch.mailbox.post(() -> replaceAll(found));
    new Events(zxid).subscribe();
  }

  private void replaceAll(Map<String, Scan.Found> found) {
    if (!hasLoaded && found.isEmpty() && !isRecursive) {
      report(root, null);
    }
    hasLoaded = true;
    readAt.clear();
    found.forEach((path, each) -> readAt.put(path, each.zxid()));
    nodes.descendingKeySet().stream().filter(path -> !found.containsKey(path)).toList().forEach(this::remove);
    found.values().forEach(each -> put(each.node()));
  }

  private void apply(WatchEvent event, Reply read) {
    String path = event.getPath();
    // An older event would take the node back in time.
    if (isKnown(event) || event.getKind() == EventKind.EVENT_KIND_NODE_CHILDREN_CHANGED) {
      return;
    }
    readAt.remove(path);
    if (event.getKind() == EventKind.EVENT_KIND_NODE_DELETED) {
      remove(path);
    } else if (!event.getValue().getNotKept()) {
      put(new Node(path, event.getValue().getData(), event.getStat()));
    } else if (read != null) {
      NodeData fetched = read.getRead().getData();
      readAt.put(path, read.getZxid());
      put(new Node(path, fetched.getData(), fetched.getStat()));
    }
  }

  private boolean isKnown(WatchEvent event) {
    return event.getPosition().getZxid() <= readAt.getOrDefault(event.getPath(), 0L);
  }

  private void put(Node node) {
    Node old = nodes.put(node.path(), node);
    if (old == null || old.stat().getMzxid() != node.stat().getMzxid() || !old.data().equals(node.data())) {
      report(node.path(), node);
    }
  }

  private void remove(String path) {
    if (nodes.remove(path) != null) {
      report(path, null);
    }
  }

  private void report(String path, Node node) {
    try {
      if (!watch.mailbox.isClosed()) {
        listener.accept(path, Optional.ofNullable(node));
      }
    } catch (RuntimeException error) {
      // One malformed value must not keep its correction from arriving.
      Task.LOG.log(Level.ERROR, "the listener has failed on a change of " + path, error);
    }
  }

  /** The changes after one load. */
  private final class Events extends NodeEvents {
    Events(long zxid) {
      super(source, watch, root, isRecursive ? WatchKind.WATCH_KIND_RECURSIVE : WatchKind.WATCH_KIND_PERSISTENT, zxid,
          TreeCache.this::apply);
    }

    /** With a read for each event, a node that changes more than once a round trip would delay the copy for ever. */
    @Override
    boolean needsValue(WatchEvent event) {
      return !isKnown(event);
    }

    @Override
    void onCurrent() {
      long before = interruptions;
      watch.afterListener(() -> {
        if (interruptions == before) {
          watch.task.succeeded();
        }
      });
    }

    @Override
    void onInterrupted(QuorateException error) {
      interruptions++;
      super.onInterrupted(error);
    }

    @Override
    void onRejected(QuorateException error) {
      onInterrupted(error);
      if (error.kind() == Kind.WATCH_GAP) {
        onUnreadable(error);
      } else if (error.kind() == Kind.NO_AUTH) {
        // A replay omits the changes that were made while an ACL denied them.
        cancel();
        watch.failed(error, TreeCache.this::reload);
      } else {
        super.onRejected(error);
      }
    }

    @Override
    void onUnreadable(QuorateException error) {
      if (cancel()) {
        onInterrupted(error);
        watch.afterListener(TreeCache.this::reload);
      }
    }
  }
}
