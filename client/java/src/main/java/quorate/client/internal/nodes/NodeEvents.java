package quorate.client.internal.nodes;

import java.util.function.Consumer;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.session.WatchTable;
import quorate.client.internal.transport.Subscription;
import quorate.client.v1.AddWatch;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

/** Feeds a {@link Subscription} with the events of a node or a subtree. It runs on the loop. */
public abstract class NodeEvents extends WatchTable.Entry {
  private final Nodes nodes;
  private final Subscription subscription;

  NodeEvents(Nodes nodes, Subscription subscription, String path, WatchKind kind, long afterZxid) {
    super(AddWatch.newBuilder().setPath(nodes.chroot.toServer(path)).setKind(kind).setWithValue(true), afterZxid);
    this.nodes = nodes;
    this.subscription = subscription;
  }

  /** Passes each event to a listener. */
  public static Subscription watch(Nodes nodes, String path, WatchKind kind, long afterZxid, Consumer<WatchEvent> to) {
    var subscription = new Subscription(nodes.session.calls, path);
    NodeEvents events = new NodeEvents(nodes, subscription, path, kind, afterZxid) {
      @Override
      protected void onEvent(WatchEvent received) {
        var builder = received.toBuilder().clearWatchIds().setPath(nodes.chroot.toClient(received.getPath()));
        // The member marks each large value. To a listener, the mark means that the value is missing.
        if (received.getValue().hasData()) {
          builder.getValueBuilder().clearNotKept();
        }
        WatchEvent event = builder.build();
        subscription.deliver(event.getValue().getData().size(), () -> to.accept(event));
        pauseIfFull();
      }

      @Override
      protected void onCurrent(long zxid) {
        subscription.task.succeeded();
      }
    };
    return subscription.start(events::subscribe);
  }

  final void subscribe() {
    subscription.unsubscribe = () -> nodes.session.watches.remove(this);
    nodes.session.watches.add(this);
  }

  /** A slow listener must not stall the stream, so its watch pauses, and later replays from the change log. */
  final void pauseIfFull() {
    if (subscription.mailbox.isFull()) {
      subscription.unsubscribe.run();
      // The pause may come during the first replay, which shows that the member has accepted the watch.
      subscription.task.succeeded();
      onInterrupted(new QuorateException(Kind.OVERLOADED, "the watch is paused until its listener has caught up"));
      subscription.afterListener(this::subscribe);
    }
  }

  @Override
  protected void onInterrupted(QuorateException error) {
    subscription.task.interrupted(error);
  }

  @Override
  protected void onRejected(QuorateException error) {
    onInterrupted(error);
    subscription.failed(error, this::subscribe);
  }
}
