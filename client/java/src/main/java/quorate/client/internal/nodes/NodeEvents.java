package quorate.client;

import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.EventKind;
import quorate.client.v1.EventValue;
import quorate.client.v1.NodeData;
import quorate.client.v1.Reply;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

/** Feeds a {@link Watch} with the events of a node or a subtree. */
class NodeEvents extends WatchTable.Entry {
  /** A listener that lags by this many events must not stall the stream. Its watch pauses, and later replays. */
  private static final int BACKLOG_MAX = 16_384;
  /** While all listeners together lag by this many events, each watch pauses early. */
  private static final int TOTAL_BACKLOG_MAX = 131_072;
  private static final int SHORT_BACKLOG_MAX = 16;

  private final Nodes nodes;
  private final Watch watch;
  private final BiConsumer<WatchEvent, Reply> listener;
  private boolean isCancelled;
  /** The last read, which has shown that the node's earlier values are gone. */
  private volatile String lastReadPath;
  private volatile long lastReadMzxid;

  /** For an event without its value, the listener also gets a later read of the node, or null if there was none. */
  NodeEvents(Nodes nodes, Watch watch, String path, WatchKind kind, long zxid, BiConsumer<WatchEvent, Reply> to) {
    super(AddWatch.newBuilder().setPath(nodes.chroot.toServer(path)).setKind(kind).setWithValue(true), zxid);
    this.nodes = nodes;
    this.watch = watch;
    listener = to;
  }

  static Watch watch(Nodes nodes, String path, WatchKind kind, long afterZxid, Consumer<WatchEvent> listener) {
    var watch = new Watch(nodes.session.calls, path);
    var events = new NodeEvents(nodes, watch, path, kind, afterZxid, (event, read) -> {
      NodeData node = read == null ? null : read.getRead().getData();
      // One transaction can set a node several times.
      boolean isSameValue = node != null
          && node.getStat().getMzxid() == event.getStat().getMzxid()
          && node.getStat().getVersion() == event.getStat().getVersion();
      if (isSameValue) {
        listener.accept(event.toBuilder().setValue(EventValue.newBuilder().setData(node.getData())).build());
      } else {
        listener.accept(event);
      }
    });
    return watch.start(events::subscribe).awaitStarted();
  }

  final void subscribe() {
    if (!isCancelled) {
      watch.unsubscribe = this::cancel;
      nodes.session.watches.add(this);
    }
  }

  /** Ends these events for good. Returns false if they had ended before. */
  final boolean cancel() {
    boolean wasActive = !isCancelled;
    isCancelled = true;
    nodes.session.watches.remove(this);
    return wasActive;
  }

  @Override
  final void onEvent(WatchEvent received) {
    var event = received.toBuilder().clearWatchIds().setPath(nodes.chroot.toClient(received.getPath())).build();
    boolean setsData = event.getKind() == EventKind.EVENT_KIND_NODE_CREATED
        || event.getKind() == EventKind.EVENT_KIND_NODE_DATA_CHANGED;
    if (setsData && event.getValue().getNotKept()) {
      // The read waits for its turn, so that a slow listener's backlog holds no large values.
      var node = new CompletableFuture<Reply>();
      watch.mailbox.postWait(() -> {
        if (needsValue(event)) {
          nodes.session.calls.loop.execute(() -> fetch(event.getPath(), node));
        } else {
          node.complete(null);
        }
        return node;
      });
      watch.mailbox.post(() -> listener.accept(event, node.join()));
    } else {
      watch.mailbox.post(() -> listener.accept(event, null));
    }
    if (watch.mailbox.size() >= (Mailbox.totalSize() < TOTAL_BACKLOG_MAX ? BACKLOG_MAX : SHORT_BACKLOG_MAX)) {
      nodes.session.watches.remove(this);
      // The pause may come during the first replay, which shows that the member has accepted the watch.
      watch.afterListener(() -> watch.started().complete(null));
      onCurrent();
      onInterrupted(new QuorateException(Kind.OVERLOADED, "the watch is paused until its listener has caught up"));
      watch.afterListener(this::subscribe);
    }
  }

  @Override
  void onCurrent() {
    watch.task.succeeded();
  }

  @Override
  void onInterrupted(QuorateException error) {
    watch.task.interrupted(error);
  }

  @Override
  void onRejected(QuorateException error) {
    watch.failed(error, this::subscribe);
  }

  /** Returns whether the event's large value is worth a read. It runs in the mailbox, just before the listener. */
  boolean needsValue(WatchEvent event) {
    return !event.getPath().equals(lastReadPath) || event.getPosition().getZxid() >= lastReadMzxid;
  }

  /** Handles a value that cannot be read. The event is then delivered without it. */
  void onUnreadable(QuorateException error) {}

  private void fetch(String path, CompletableFuture<Reply> node) {
    nodes.get(path).start().then(reply -> {
      lastReadPath = path;
      lastReadMzxid = reply.getRead().getData().getStat().getMzxid();
      node.complete(reply);
    }, error -> {
      if (!Retries.isFinal(error, Retries.Phase.CALLING) && !watch.mailbox.isClosed()) {
        fetch(path, node);
        return;
      }
      if (error.kind() != Kind.NO_NODE) {
        onUnreadable(error);
      }
      node.complete(null);
    });
  }
}
