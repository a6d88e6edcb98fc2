package quorate.client.internal.nodes;

import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import quorate.client.Node;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Subscription;
import quorate.client.v1.EventKind;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

/**
 * Turns a scan and the events after it into updates, each of which leads to a state that the cluster has had. It scans
 * again when it has missed changes. It runs on the loop, and applies the updates in its subscription's mailbox.
 */
public final class CacheFeed {
  /** Changed nodes by path, with nothing for a deleted one. A snapshot also deletes the nodes that it omits. */
  public record Update(Map<String, Optional<Node>> nodes, boolean isSnapshot) {}

  public final Subscription subscription;
  private final Nodes source;
  private final String root;
  private final WatchKind kind;
  private final Consumer<Update> apply;
  /** Passes the first update to the caller of {@link #start}. */
  private final AtomicReference<Update> first = new AtomicReference<>();
  /** Counts the interruptions, so that a catch-up before the latest one does not count. */
  private long interruptions;

  public CacheFeed(Nodes source, String root, WatchKind kind, Consumer<Update> apply) {
    this.source = source;
    this.root = root;
    this.kind = kind;
    this.apply = apply;
    subscription = new Subscription(source.session.calls, root);
  }

  /** Applies the first update on the caller's thread, which may hold a monitor that the listener needs. */
  public void start() {
    // Each page has its own timeout, so that a large tree can take longer.
    Scan scan = scan();
    var found = scan.await(source.session.calls.loop);
    subscription.mailbox.runFirst(() -> {
      subscription.start(new Events(scan, found)::subscribe);
      apply.accept(first.getAndSet(null));
    });
  }

  private Scan scan() {
    return new Scan(source, root, kind == WatchKind.WATCH_KIND_RECURSIVE);
  }

  private void reload() {
    Scan scan = scan();
    subscription.unsubscribe = () -> scan.giveUp(Errors.closed());
    scan.then(found -> new Events(scan, found).subscribe(), error -> subscription.failed(error, this::reload));
  }

  /** The changes after one scan. */
  private final class Events extends NodeEvents {
    private final long scannedThrough;
    /** The nodes whose latest event had no value, with the zxid by which their next event is due. */
    private final Map<String, Long> superseded = new HashMap<>();
    private Update pending = new Update(new LinkedHashMap<>(), true);
    private long lastEventZxid;
    private boolean isCatchingUp = true;

    Events(Scan scan, Map<String, Node> found) {
      super(source, CacheFeed.this.subscription, root, kind, scan.zxid);
      scannedThrough = scan.lastZxid;
      found.forEach((path, node) -> pending.nodes().put(path, Optional.of(node)));
    }

    @Override
    protected void onEvent(WatchEvent event) {
      long zxid = event.getPosition().getZxid();
      if (zxid > lastEventZxid) {
        publish(zxid - 1);
      }
      lastEventZxid = zxid;
      if (event.getKind() != EventKind.EVENT_KIND_NODE_CHILDREN_CHANGED) {
        collect(source.chroot.toClient(event.getPath()), event);
      }
      if (event.getLastChange()) {
        publish(zxid);
      }
      if (!pending.isSnapshot()) {
        pauseIfFull();
      }
    }

    @Override
    protected boolean awaitsProgress() {
      return isCatchingUp || hasPending();
    }

    @Override
    protected void onCurrent(long zxid) {
      if (superseded.values().stream().anyMatch(due -> due <= zxid)) {
        restart(new QuorateException(Kind.UNAVAILABLE, "a node below " + root + " is no longer readable"));
        return;
      }
      publish(zxid);
      if (isCatchingUp && !hasPending()) {
        reportCurrent();
      }
    }

    @Override
    protected void onInterrupted(QuorateException error) {
      interruptions++;
      isCatchingUp = true;
      super.onInterrupted(error);
    }

    @Override
    protected void onRejected(QuorateException error) {
      // A replay omits the changes that were made while an ACL denied them.
      if (error.kind() == Kind.WATCH_GAP || error.kind() == Kind.NO_AUTH) {
        restart(error);
      } else {
        super.onRejected(error);
      }
    }

    private void collect(String path, WatchEvent event) {
      superseded.remove(path);
      if (event.getKind() == EventKind.EVENT_KIND_NODE_DELETED) {
        // The deletion moves to the end, so that it follows those of the node's children.
        pending.nodes().remove(path);
        pending.nodes().put(path, Optional.empty());
        return;
      }
      pending.nodes().put(path, Optional.of(new Node(path, event.getValue().getData(), event.getStat())));
      if (event.getValue().getSupersededAt() != 0) {
        superseded.put(path, event.getValue().getSupersededAt());
      }
    }

    /** Passes the pending changes on if they are whole, given that all events up to {@code zxid} have arrived. */
    private void publish(long zxid) {
      if (!hasPending() || zxid < Math.max(scannedThrough, lastEventZxid) || !superseded.isEmpty()) {
        return;
      }
      Update update = pending;
      pending = new Update(new LinkedHashMap<>(), false);
      if (!subscription.task.established.isDone()) {
        first.set(update);
        subscription.task.succeeded();
        return;
      }
      var changed = update.nodes().values().stream().flatMap(Optional::stream);
      long bytes = changed.mapToLong(node -> node.data().size() + node.stat().getSerializedSize()).sum();
      subscription.mailbox.post(bytes, () -> apply.accept(update));
    }

    private boolean hasPending() {
      return pending.isSnapshot() || !pending.nodes().isEmpty();
    }

    private void reportCurrent() {
      isCatchingUp = false;
      long before = interruptions;
      subscription.afterListener(() -> {
        if (interruptions == before) {
          subscription.task.succeeded();
        }
      });
    }

    private void restart(QuorateException reason) {
      onInterrupted(reason);
      subscription.unsubscribe.run();
      if (subscription.task.established.isDone()) {
        // Snapshots must not pile up before a slow listener.
        subscription.task.retryLater(reason, () -> subscription.afterListener(CacheFeed.this::reload));
      } else if (reason.kind() == Kind.NO_AUTH) {
        super.onRejected(reason);
      } else {
        reload();
      }
    }
  }
}
