package quorate.client;

import java.util.HashSet;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.Position;
import quorate.client.v1.RemoveWatch;
import quorate.client.v1.Request;
import quorate.client.v1.WatchEvent;

/**
 * Tracks the positions of a client's watches, and registers them on each new stream, whichever session it carries. It
 * has no I/O and no clock.
 */
final class WatchTable {
  /** How many watches are restored at a time, so that other requests need not wait for all of them. */
  private static final int RESTORING_MAX = 256;
  /** The largest unsigned ordinal, which is after all events of a transaction. */
  private static final int END_OF_TRANSACTION = -1;

  /** One watch. It keeps its position when it is removed, and so can be added again. */
  abstract static class Entry {
    private final AddWatch template;
    private Position position;
    /** Each registration has a new id, so that late events of an earlier one are ignored. */
    private long id;
    /** The number of heartbeats before the member's confirmation, or -1 without a confirmation. */
    private long confirmedAt = -1;

    Entry(AddWatch.Builder template, long afterZxid) {
      this.template = template.build();
      position = Position.newBuilder().setZxid(afterZxid).setOrdinal(END_OF_TRANSACTION).build();
    }

    abstract void onEvent(WatchEvent event);

    /** Reports that the member has rejected the watch, which is then no longer in the table. */
    abstract void onRejected(QuorateException error);

    /** Reports that all missed events were delivered. */
    void onCurrent() {}

    void onInterrupted(QuorateException error) {}

    private boolean advance(Position next) {
      int byZxid = Long.compareUnsigned(next.getZxid(), position.getZxid());
      int order = byZxid != 0 ? byZxid : Integer.compareUnsigned(next.getOrdinal(), position.getOrdinal());
      if (order > 0) {
        position = next;
      }
      return order > 0;
    }
  }

  private final Consumer<Operation> requests;
  private final Map<Long, Entry> registered = new LinkedHashMap<>();
  private final Set<Entry> unregistered = new LinkedHashSet<>();
  private final Set<Operation> unanswered = new HashSet<>();
  private boolean isAttached;
  private long lastId;
  private long heartbeats;
  private Position deliveredThrough;

  WatchTable(Consumer<Operation> requests) {
    this.requests = requests;
  }

  int size() {
    return registered.size() + unregistered.size();
  }

  void add(Entry entry) {
    if (isAttached) {
      register(entry);
    } else {
      unregistered.add(entry);
    }
  }

  void remove(Entry entry) {
    unregistered.remove(entry);
    if (forget(entry)) {
      var removal = RemoveWatch.newBuilder().setId(entry.id).setPath(entry.template.getPath());
      send(Request.newBuilder().setRemoveWatch(removal));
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
    List.copyOf(unanswered).forEach(operation -> operation.giveUp(reason));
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
      }
    }
  }

  /** Advances all confirmed watches. Otherwise the position of a quiet node would fall out of the change log. */
  void onHeartbeat(Position position) {
    heartbeats++;
    deliveredThrough = position;
  }

  void onProgress(long id, Position position) {
    Entry entry = registered.get(id);
    if (entry != null) {
      entry.advance(position);
    }
  }

  void onRejected(long id, QuorateException error) {
    Entry entry = registered.get(id);
    if (entry != null) {
      forget(entry);
      entry.onRejected(error);
    }
  }

  private void restore() {
    while (isAttached && unanswered.size() < RESTORING_MAX && !unregistered.isEmpty()) {
      Entry entry = unregistered.iterator().next();
      unregistered.remove(entry);
      register(entry);
    }
  }

  private void register(Entry entry) {
    long id = ++lastId;
    entry.id = id;
    registered.put(id, entry);
    var watch = entry.template.toBuilder().setId(id).setSince(entry.position);
    send(Request.newBuilder().setAddWatch(watch)).then(reply -> {
      if (registered.containsKey(id)) {
        entry.confirmedAt = heartbeats;
        entry.onCurrent();
      }
    }, error -> onRejected(id, error));
  }

  private Operation send(Request.Builder request) {
    // A watch starts at its position, so the member need not ask a quorum first.
    var operation = new Operation(Operation.Origin.WATCH, request.setConsistency(Session.LOCAL_READ));
    unanswered.add(operation);
    operation.result.whenComplete((reply, error) -> {
      unanswered.remove(operation);
      restore();
    });
    requests.accept(operation);
    return operation;
  }

  private boolean forget(Entry entry) {
    // A heartbeat can overtake a registration, and then says nothing about that watch.
    if (entry.confirmedAt >= 0 && entry.confirmedAt < heartbeats) {
      entry.advance(deliveredThrough);
    }
    entry.confirmedAt = -1;
    return registered.remove(entry.id) != null;
  }
}
