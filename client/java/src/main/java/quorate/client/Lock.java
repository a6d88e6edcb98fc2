package quorate.client;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.concurrent.TimeUnit;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.Child;
import quorate.client.v1.Children;
import quorate.client.v1.Guard;
import quorate.client.v1.LockHeld;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

/** A held lock, or the leadership of an election. It is not reentrant, and any thread may close it. */
public final class Lock extends LeasedNode {
  private static final String REGISTRY = "/quorate/registry";

  private final Nodes nodes;
  private final String path;
  private final ByteString value;
  /** The latest read of the queue. The replies to earlier ones are ignored. */
  private Operation listing;
  private WatchTable.Entry predecessor;

  Lock(Nodes nodes, String path, byte[] value) {
    super(nodes.session, "the lock " + path);
    if (path.endsWith("/") || path.contains("//") || path.startsWith(REGISTRY)) {
      String rule = "must name a node other than the root, outside " + REGISTRY;
      throw new QuorateException(Kind.BAD_ARGUMENTS, "the lock's path \"" + path + "\" " + rule);
    }
    this.nodes = nodes;
    this.path = path;
    this.value = ByteString.copyFrom(value);
  }

  /** Changes the value that {@link Quorate#leader} returns. Fails with {@link Kind#GUARD_FAILED} after a loss. */
  public void proclaim(byte[] value) {
    new Transaction(nodes.withoutChroot()).guard(this).set(granted.join().getPath(), value).commit();
  }

  @Override
  Guard guard() {
    return Guard.newBuilder().setLock(LockHeld.newBuilder().setPath(path).setToken(token())).build();
  }

  @Override
  void join() {
    join(0);
  }

  @Override
  void onCreated() {
    // After a reconnect, the read can have overtaken the write.
    if (listing == null || listing.result.isDone()) {
      list();
    }
  }

  @Override
  void onLeft() {
    listing = null;
    if (predecessor != null) {
      session.watches.remove(predecessor);
      predecessor = null;
    }
  }

  /** A holder cannot tell whether it still has the lock, and a waiter would block the queue. */
  @Override
  void onDenied() {
    if (granted.isDone()) {
      end();
    } else {
      session.nodes.onReleaseDenied(this);
    }
  }

  private void join(int missing) {
    if (ended.isDone()) {
      return;
    }
    create(Contenders.join(path, value, missing), error -> {
      if (error.kind() == Kind.NO_NODE && missing < path.split("/").length - 1) {
        join(missing + 1);
      } else if (error.kind() == Kind.NODE_EXISTS && missing > 0) {
        join(missing - 1);
      } else {
        retry(error, this::join);
      }
    });
    // The read follows the write in the same frame, so a free lock takes one round trip.
    list();
  }

  private void list() {
    onLeft();
    // A member that has this contender's node also has all earlier ones.
    var request = Request.newBuilder().setConsistency(Session.LOCAL_READ);
    request.getListBuilder().setPath(path);
    var sent = session.submit(new Operation(Operation.Origin.HOLDER, request));
    listing = sent;
    sent.then(reply -> ifCurrent(sent, () -> onListed(reply)), error -> ifCurrent(sent, () -> {
      if (error.kind() == Kind.NO_NODE) {
        onNodeGone();
      } else {
        retry(error, this::list);
      }
    }));
  }

  private void onListed(Reply reply) {
    long token = node.getStat().getCzxid();
    if (reply.getZxid() < token) {
      list();
      return;
    }
    Children queue = reply.getRead().getChildren();
    var names = queue.getChildrenList().stream().map(Child::getName).toList();
    String own = node.getPath().substring(path.length() + 1);
    // If the lock's node was created again, another contender may have this one's name.
    if (!names.contains(own) || queue.getStat().getCzxid() > token) {
      onNodeGone();
      return;
    }
    Contenders.predecessor(names, own).ifPresentOrElse(name -> follow(name, reply.getZxid()), this::take);
  }

  private void take() {
    Operation basis = listing;
    session.nodes.locksFrom().then(start -> ifCurrent(basis, () -> {
      if (start.isExpired()) {
        grant(this::list);
      } else {
        task.succeeded();
        var rest = Duration.ofNanos(start.timeRemaining(TimeUnit.NANOSECONDS));
        session.calls.loop.schedule(rest, () -> ifCurrent(basis, this::list));
      }
    }), error -> ifCurrent(basis, () -> retry(error, this::list)));
  }

  private void follow(String name, long zxid) {
    task.succeeded();
    Operation basis = listing;
    var watch = AddWatch.newBuilder().setPath(path + "/" + name).setKind(WatchKind.WATCH_KIND_PERSISTENT);
    predecessor = new WatchTable.Entry(watch, zxid) {
      @Override
      void onEvent(WatchEvent event) {
        list();
      }

      /** A waiter that gets no watch polls the queue. */
      @Override
      void onRejected(QuorateException error) {
        session.calls.loop.schedule(Duration.ofMillis(500), () -> ifCurrent(basis, Lock.this::list));
      }
    };
    session.watches.add(predecessor);
  }

  private void ifCurrent(Operation basis, Runnable step) {
    if (listing == basis && node != null && !ended.isDone()) {
      step.run();
    }
  }
}
