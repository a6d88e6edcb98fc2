package quorate.client;

import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Random;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.Stream;
import quorate.client.Operation.Origin;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Reply;

/**
 * Numbers a session's requests, matches their replies, and decides what to send again. It has no I/O and no clock.
 *
 * <ul>
 *   <li>A write that was sent keeps its number until its outcome is known, even if its caller gives up.
 *   <li>A write is sent again only if the cluster has said that it had no effect.
 *   <li>Less is in flight than a member queues, so that the member keeps reading heartbeats and releases.
 * </ul>
 */
final class Pipeline {
  private static final int WINDOW_REQUESTS = 1024;
  private static final int WINDOW_BYTES = 2 << 20;

  private final Random random;
  private final Consumer<QuorateException> onRetry;
  private final Deque<Operation> queued = new ArrayDeque<>();
  private final Deque<Operation> releases = new ArrayDeque<>();
  private final Queue<Operation> delayed = new PriorityQueue<>((a, b) -> Long.signum(a.retryNanos - b.retryNanos));
  /** The requests in the order in which they were sent: writes by their number, and reads by their negated xid. */
  private final Map<Long, Operation> inFlight = new LinkedHashMap<>();
  private long bytesInFlight;
  private long lastWrite;
  private long lastXid;
  private long acknowledged;

  Pipeline(Random random, Consumer<QuorateException> onRetry) {
    this.random = random;
    this.onRetry = onRetry;
  }

  void add(Operation operation) {
    queueOf(operation).add(operation);
  }

  /** Returns the number up to which all writes have their replies. */
  long acknowledged() {
    return acknowledged;
  }

  boolean hasWritesInFlight() {
    return lastWrite > acknowledged;
  }

  /** Moves as many requests into {@code frame} as the window allows. */
  void fill(ClientFrame.Builder frame, boolean onlyReleases) {
    frame.setAcknowledged(acknowledged);
    while (!releases.isEmpty() && inFlight.size() < 2 * WINDOW_REQUESTS) {
      send(releases.remove(), frame);
    }
    // A listing waits for the writes before it, and holds up those after it. With reads last, writes share one commit.
    var reads = new ArrayList<Operation>();
    while (!onlyReleases && !queued.isEmpty() && hasRoomBeside(reads.size())) {
      Operation operation = queued.remove();
      if (operation.isWrite || operation.keepsOrder) {
        send(operation, frame);
      } else {
        reads.add(operation);
      }
    }
    reads.forEach(read -> send(read, frame));
  }

  /** Removes and returns the next request that needs no session, or null. */
  Operation takeSessionless() {
    for (var operations = queued.iterator(); operations.hasNext(); ) {
      Operation operation = operations.next();
      if (operation.origin != Origin.HOLDER && !operation.result.isDone()) {
        operations.remove();
        return operation;
      }
    }
    return null;
  }

  void onReply(Reply reply, long now) {
    Operation operation = inFlight.remove(reply.getWriteNumber() > 0 ? reply.getWriteNumber() : -reply.getXid());
    if (operation == null) {
      return;
    }
    acknowledged = Math.max(acknowledged, reply.getWriteNumber());
    land(operation);
    if (!reply.hasError()) {
      operation.result.complete(reply);
      return;
    }
    var error = QuorateException.from(reply.getError(), reply.getZxid());
    boolean mayRepeat = operation.origin == Origin.CALLER && !(operation.isWrite && error.isAmbiguous());
    if (!mayRepeat || Retries.isFinal(error, Retries.Phase.CALLING)) {
      operation.result.completeExceptionally(error);
      return;
    }
    onRetry.accept(error);
    operation.hinder(error);
    operation.retryNanos = now + Retries.backOff(operation.failures++, random).toNanos();
    delayed.add(operation);
  }

  /**
   * Continues on a new stream. The member resends the replies up to {@code lastApplied}. Later writes can never take
   * effect, because resuming fences the old stream, so they count as unsent.
   */
  void onResumed(long lastApplied) {
    requeue(operation -> !operation.isWrite || operation.number > lastApplied);
    lastWrite = lastApplied;
  }

  /** Takes back the reads of a stream that has ended, for a client that cannot resume its session. */
  void recallReads() {
    requeue(operation -> !operation.isWrite);
  }

  /** Fails the writes in flight, whose replies have ended with the session. All else waits for the next session. */
  void onExpired(QuorateException reason) {
    recallReads();
    var unknown = List.copyOf(inFlight.values());
    inFlight.clear();
    bytesInFlight = 0;
    lastWrite = 0;
    acknowledged = 0;
    unknown.forEach(operation -> operation.giveUp(reason));
  }

  /** Queues the retries that are due, and fails overdue requests. {@code outage} is null while a member responds. */
  void onTick(long now, QuorateException outage) {
    while (!delayed.isEmpty() && now - delayed.peek().retryNanos >= 0) {
      add(delayed.remove());
    }
    for (Operation overdue : all(each -> each.origin == Origin.CALLER && now - each.deadlineNanos >= 0)) {
      if (outage != null) {
        overdue.hinder(outage);
      }
      overdue.timeOut();
    }
    releases.removeIf(operation -> operation.result.isDone());
    queued.removeIf(operation -> operation.result.isDone());
  }

  void failAll(QuorateException reason) {
    all(operation -> true).forEach(operation -> operation.giveUp(reason));
  }

  private boolean hasRoomBeside(int requests) {
    return inFlight.size() + requests < WINDOW_REQUESTS && bytesInFlight < WINDOW_BYTES;
  }

  private List<Operation> all(Predicate<Operation> filter) {
    var operations = Stream.of(inFlight.values(), releases, queued, delayed).flatMap(each -> each.stream());
    return operations.filter(filter).filter(operation -> !operation.result.isDone()).toList();
  }

  private void send(Operation operation, ClientFrame.Builder frame) {
    if (operation.result.isDone()) {
      return;
    }
    var request = operation.request.toBuilder();
    if (operation.isWrite) {
      operation.number = ++lastWrite;
      operation.mayHaveApplied = true;
      inFlight.put(lastWrite, operation);
      request.setWriteNumber(lastWrite);
    } else {
      operation.number = ++lastXid;
      inFlight.put(-lastXid, operation);
      request.setXid(lastXid);
    }
    bytesInFlight += operation.request.getSerializedSize();
    frame.addRequests(request);
  }

  private void requeue(Predicate<Operation> filter) {
    var unsent = new ArrayList<>(inFlight.values().stream().filter(filter).toList());
    inFlight.values().removeIf(filter);
    Collections.reverse(unsent);
    for (Operation operation : unsent) {
      land(operation);
      queueOf(operation).addFirst(operation);
    }
  }

  private void land(Operation operation) {
    bytesInFlight -= operation.request.getSerializedSize();
    operation.number = 0;
    operation.mayHaveApplied = false;
  }

  private Deque<Operation> queueOf(Operation operation) {
    return operation.origin == Origin.RELEASE ? releases : queued;
  }
}
