package quorate.client;

import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.BiConsumer;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.nodes.CacheFeed;
import quorate.client.internal.nodes.Nodes;
import quorate.client.internal.nodes.Replica;
import quorate.client.internal.transport.Subscription;
import quorate.client.v1.WatchKind;

/**
 * A local copy of a subtree, which follows the cluster at the cost of only what changes. Reading it makes no request.
 * It omits the descendants that the client may not read.
 *
 * <p>The copy changes by whole transactions, and never while its listener runs. To read several nodes from one state
 * elsewhere, use {@link #children}, or iterate over {@link #nodes}.
 *
 * <p>Without a connection or a session, it keeps its last state and {@link #isStale}. Afterwards it catches up, or
 * reloads if it has missed too much.
 */
public final class TreeCache implements AutoCloseable {
  private final Replica replica = new Replica();
  private final Subscription subscription;

  TreeCache(Nodes source, String root, BiConsumer<String, Optional<Node>> listener) {
    var feed = new CacheFeed(source, root, WatchKind.WATCH_KIND_RECURSIVE, update -> apply(update, listener));
    subscription = feed.subscription;
    feed.start();
  }

  /** Returns the node with this path. */
  public Optional<Node> get(String path) {
    return Optional.ofNullable(replica.get(path));
  }

  /** Returns a node's children, sorted by name. */
  public List<Node> children(String path) {
    return replica.children(path);
  }

  /** Returns a live, read-only view of all nodes including the root, sorted by path. An iteration shows one state. */
  public Map<String, Node> nodes() {
    return replica;
  }

  /** Returns whether the copy is interrupted, catching up or closed. */
  public boolean isStale() {
    return subscription.mailbox.isClosed() || fault().isPresent();
  }

  /** Returns the error that keeps the copy from being current. */
  public Optional<QuorateException> fault() {
    return subscription.task.fault();
  }

  /** Stops following the subtree. */
  @Override
  public void close() {
    subscription.close();
  }

  private void apply(CacheFeed.Update update, BiConsumer<String, Optional<Node>> listener) {
    replica.apply(update).forEach((path, node) -> {
      if (!subscription.mailbox.isClosed()) {
        Callbacks.runGuarded(() -> listener.accept(path, node));
      }
    });
  }
}
