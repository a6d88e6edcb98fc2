package quorate.client.internal.session;

import java.util.ArrayList;
import java.util.Comparator;
import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.CheckWatch;
import quorate.client.v1.Consistency;
import quorate.client.v1.Position;
import quorate.client.v1.RemoveWatch;
import quorate.client.v1.Request;
import quorate.client.v1.WatchEvent;

/**
 * Tracks the positions of a client's watches, and registers them on each new stream, whichever session it carries.
 */
public final class WatchTable {
  /** How many watches are restored at a time, so that other requests need not wait for all of them. */
  private static final int RESTORING_MAX = 256;
  /** The largest unsigned ordinal, which is after all events of a transaction. */
  private static final int END_OF_TRANSACTION = -1;
  private static final long UNCONFIRMED = -1;
  private static final Comparator<Position> ORDER =
      Comparator.comparingLong(Position::getZxid).thenComparingLong(each -> Integer.toUnsignedLong(each.getOrdinal()));
  private static final Consistency LOCAL = Consistency.newBuilder().setLevel(Consistency.Level.LEVEL_SESSION).build();

  /** One watch. It keeps its position when it is removed, and so can be added again. */
  public abstract static class Entry {
    private final AddWatch template;
    /** Null if the watch starts with its first reply. */
    private Position position;
    /** Each registration has a new id, so that late events of an earlier one are ignored. */
    private long id;
    /** How many heartbeats had been acknowledged when the member last confirmed the watch. */
    private long confirmedAt = UNCONFIRMED;
    private boolean isChecking;

    /** A negative zxid means the present. */
    protected Entry(AddWatch.Builder template, long afterZxid) {
      this.template = template.build();
      position = afterZxid < 0 ? null : endOf(afterZxid);
    }

    protected abstract void onEvent(WatchEvent event);

    /** Reports that the member has rejected the watch, which is then no longer in the table. */
    protected abstract void onRejected(QuorateException error);

    /** Reports that all events up to {@code zxid} were delivered, including those that the watch had missed. */
    protected void onCurrent(long zxid) {}

    /** Returns whether {@link #onCurrent} should follow the events so far, which costs a round trip. */
    protected boolean awaitsProgress() {
      return false;
    }

    protected void onInterrupted(QuorateException error) {}

    private boolean advance(Position next) {
      boolean isLater = position == null || ORDER.compare(next, position) > 0;
      if (isLater) {
        position = next;
      }
      return isLater;
    }
  }

  private final Consumer<Operation> requests;
  private final Map<Long, Entry> registered = new LinkedHashMap<>();
  private final Set<Entry> unregistered = new LinkedHashSet<>();
  private final Set<Operation> awaitingReply = new HashSet<>();
  /** The watches that the current frame has changed. */
  private final List<Entry> touched = new ArrayList<>();
  private boolean isAttached;
  private long lastId;
  private long heartbeats;
  private Position deliveredThrough;

  WatchTable(Consumer<Operation> requests) {
    this.requests = requests;
  }

  public void add(Entry entry) {
    if (isAttached) {
      register(entry);
    } else {
      unregistered.add(entry);
    }
  }

  public void remove(Entry entry) {
    unregistered.remove(entry);
    if (forget(entry)) {
      var removal = RemoveWatch.newBuilder().setId(entry.id).setPath(entry.template.getPath());
      send(Request.newBuilder().setRemoveWatch(removal).setConsistency(LOCAL));
    }
  }

  void onAttached() {
    isAttached = true;
    restore();
  }

  void onDetached(QuorateException reason) {
    isAttached = false;
    for (Entry entry : List.copyOf(registered.values())) {
      forget(entry);
      unregistered.add(entry);
      entry.onInterrupted(reason);
    }
    List.copyOf(awaitingReply).forEach(operation -> operation.giveUp(reason));
  }

  /** Ends all watches of a detached table, because their positions belong to another cluster's history. */
  void onHistoryLost() {
    var gap = new QuorateException(Kind.WATCH_GAP, "the cluster was replaced by one with an earlier zxid");
    var entries = List.copyOf(unregistered);
    unregistered.clear();
    entries.forEach(entry -> entry.onRejected(gap));
  }

  void onEvent(WatchEvent event) {
    for (long id : event.getWatchIdsList()) {
      Entry entry = registered.get(id);
      if (entry != null && entry.advance(event.getPosition())) {
        entry.onEvent(event);
        touched.add(entry);
      }
    }
  }

  /** Asks for the positions of the watches that the frame may have left within a transaction. */
  void onFrameEnd() {
    for (Entry entry : touched) {
      if (entry.confirmedAt != UNCONFIRMED && !entry.isChecking && entry.awaitsProgress()) {
        entry.isChecking = true;
        var check = CheckWatch.newBuilder().setPath(entry.template.getPath());
        confirm(entry, Request.newBuilder().setCheckWatch(check).setConsistency(LOCAL));
      }
    }
    touched.clear();
  }

  /** Advances all confirmed watches. Otherwise the position of a quiet node would fall out of the change log. */
  void onHeartbeat(Position position) {
    heartbeats++;
    deliveredThrough = position;
  }

  private void restore() {
    while (isAttached && awaitingReply.size() < RESTORING_MAX && !unregistered.isEmpty()) {
      Entry entry = unregistered.iterator().next();
      unregistered.remove(entry);
      register(entry);
    }
  }

  private void register(Entry entry) {
    entry.id = ++lastId;
    registered.put(entry.id, entry);
    var request = Request.newBuilder().setAddWatch(entry.template.toBuilder().setId(entry.id));
    // A watch that has a position misses nothing, so the member need not ask a quorum first.
    if (entry.position != null) {
      request.setConsistency(LOCAL).getAddWatchBuilder().setSince(entry.position);
    }
    confirm(entry, request);
  }

  /** Sends a request whose reply follows all of the watch's events up to the reply's zxid. */
  private void confirm(Entry entry, Request.Builder request) {
    long id = entry.id;
    send(request).then(reply -> {
      if (!registered.containsKey(id)) {
        return;
      }
      if (entry.position == null || entry.isChecking) {
        entry.advance(endOf(reply.getZxid()));
      }
      entry.confirmedAt = heartbeats;
      entry.isChecking = false;
      entry.onCurrent(reply.getZxid());
      touched.add(entry);
    }, error -> {
      if (!registered.containsKey(id)) {
        return;
      }
      // After a failed check, the member may still have the watch.
      if (entry.isChecking) {
        remove(entry);
      }
      forget(entry);
      entry.onRejected(error);
    });
  }

  private Operation send(Request.Builder request) {
    var operation = new Operation(request);
    awaitingReply.add(operation);
    operation.result.whenComplete((reply, error) -> {
      awaitingReply.remove(operation);
      restore();
    });
    requests.accept(operation);
    return operation;
  }

  private boolean forget(Entry entry) {
    // A heartbeat can overtake a registration, and then says nothing about that watch.
    if (entry.confirmedAt != UNCONFIRMED && entry.confirmedAt < heartbeats) {
      entry.advance(deliveredThrough);
    }
    entry.confirmedAt = UNCONFIRMED;
    entry.isChecking = false;
    return registered.remove(entry.id) != null;
  }

  private static Position endOf(long zxid) {
    return Position.newBuilder().setZxid(zxid).setOrdinal(END_OF_TRANSACTION).build();
  }
}
