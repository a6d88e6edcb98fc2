package quorate.client.internal.session;

import java.util.Comparator;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.PriorityQueue;
import java.util.Queue;
import java.util.Random;
import java.util.Set;
import java.util.function.Consumer;
import java.util.function.Predicate;
import quorate.client.QuorateException;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Retries;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;

/**
 * Numbers a session's reads and writes, matches their replies, and decides what to send again.
 *
 * <ul>
 *   <li>A write that was sent keeps its number until its outcome is known, even if its caller gives up.
 *   <li>A write is sent again only if the cluster has said that it had no effect.
 *   <li>Less is in flight than a member queues, so that the member keeps reading heartbeats and releases.
 * </ul>
 */
final class Pipeline {
  /** The limits of what is in flight. Further requests wait in the queue. */
  static final int WINDOW_REQUESTS = 1024;
  static final int WINDOW_BYTES = 4 << 20;
  /** A frame ends at this size. The member acts only on whole frames, and its replies show that a slow link works. */
  static final int FRAME_BYTES = 256 << 10;

  private final Random random;
  private final Consumer<QuorateException> onRetry;
  private final Set<Operation> queued = new LinkedHashSet<>();
  private final Queue<Operation> delayed = new PriorityQueue<>(Comparator.comparingLong(each -> each.retryAt));
  /** The unfinished requests that have deadlines. All have the same timeout, so the first is due first. */
  private final Set<Operation> timed = new LinkedHashSet<>();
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
    queued.add(operation);
    if (operation.deadline != SessionState.NEVER) {
      timed.add(operation);
    }
    operation.result.whenComplete((reply, error) -> {
      queued.remove(operation);
      timed.remove(operation);
    });
  }

  long nextXid() {
    return ++lastXid;
  }

  /** Returns the number up to which all writes have their replies. */
  long acknowledged() {
    return acknowledged;
  }

  /** Returns when the oldest request in flight was sent. */
  long waitingSince() {
    return inFlight.isEmpty() ? SessionState.NEVER : inFlight.values().iterator().next().sentAt;
  }

  /** Returns when {@link #advance} has work. */
  long nextDeadline() {
    return Math.min(firstTimeout(), delayed.isEmpty() ? SessionState.NEVER : delayed.peek().retryAt);
  }

  /** Moves as many requests into {@code frame} as its size and the window allow. */
  void fill(ClientFrame.Builder frame, boolean isReadOnly, long now) {
    // A read-only stream has not fenced its predecessor, whose writes could take effect after the read.
    if (isReadOnly && lastWrite > acknowledged) {
      return;
    }
    var operations = queued.iterator();
    long bytesMax = Math.min(WINDOW_BYTES, bytesInFlight + FRAME_BYTES);
    while (operations.hasNext() && inFlight.size() < WINDOW_REQUESTS && bytesInFlight < bytesMax) {
      Operation operation = operations.next();
      if (!isReadOnly || !operation.isWrite) {
        operations.remove();
        frame.addRequests(send(operation, now));
      }
    }
  }

  void onReply(Reply reply, long now) {
    Operation operation = inFlight.remove(reply.getWriteNumber() > 0 ? reply.getWriteNumber() : -reply.getXid());
    if (operation == null) {
      return;
    }
    acknowledged = Math.max(acknowledged, reply.getWriteNumber());
    onNoLongerInFlight(operation);
    if (!reply.hasError()) {
      operation.result.complete(reply);
      return;
    }
    var error = Errors.from(reply.getError(), reply.getZxid());
    // Repeating a write whose outcome is unknown could apply it twice.
    boolean mayRepeat = operation.deadline != SessionState.NEVER && !(operation.isWrite && Errors.isAmbiguous(error));
    if (!mayRepeat || Retries.isFinal(error, Retries.Phase.CALLING)) {
      operation.result.completeExceptionally(error);
      return;
    }
    onRetry.accept(error);
    operation.recordError(error);
    operation.retryAt = now + Retries.backOff(operation.failures++, random).toNanos();
    delayed.add(operation);
  }

  /** Takes back the reads of a stream that has ended. The next stream decides about its writes. */
  void onDetached() {
    requeue(operation -> !operation.isWrite);
  }

  /**
   * Continues on a new stream. The member resends the replies up to {@code lastApplied}. Later writes can never take
   * effect, because resuming fences the old stream, so they count as unsent.
   */
  void onResumed(long lastApplied) {
    requeue(operation -> operation.number > lastApplied);
    lastWrite = lastApplied;
  }

  /** Fails the writes in flight, whose replies have ended with the session. All else waits for the next session. */
  void onExpired(QuorateException reason) {
    var unknown = List.copyOf(inFlight.values());
    inFlight.clear();
    bytesInFlight = 0;
    lastWrite = 0;
    acknowledged = 0;
    unknown.forEach(operation -> operation.giveUp(reason));
  }

  /** Queues the retries that are due, and fails overdue requests. {@code fault} explains an outage, or is null. */
  void advance(long now, QuorateException fault) {
    while (!delayed.isEmpty() && now >= delayed.peek().retryAt) {
      enqueue(delayed.remove());
    }
    while (now >= firstTimeout()) {
      Operation overdue = timed.iterator().next();
      timed.remove(overdue);
      if (fault != null) {
        overdue.recordError(fault);
      }
      overdue.timeOut();
    }
  }

  void failAll(QuorateException reason) {
    List.copyOf(timed).forEach(operation -> operation.giveUp(reason));
  }

  private long firstTimeout() {
    return timed.isEmpty() ? SessionState.NEVER : timed.iterator().next().deadline;
  }

  private Request.Builder send(Operation operation, long now) {
    operation.number = operation.isWrite ? ++lastWrite : nextXid();
    operation.mayHaveApplied = operation.isWrite;
    operation.sentAt = now;
    inFlight.put(operation.isWrite ? operation.number : -operation.number, operation);
    bytesInFlight += operation.request.getSerializedSize();
    var request = operation.request.toBuilder();
    return operation.isWrite ? request.setWriteNumber(operation.number) : request.setXid(operation.number);
  }

  /** Moves requests in flight to the front of the queue. */
  private void requeue(Predicate<Operation> filter) {
    var recalled = inFlight.values().stream().filter(filter).toList();
    inFlight.values().removeIf(filter);
    recalled.forEach(this::onNoLongerInFlight);
    var later = List.copyOf(queued);
    queued.clear();
    recalled.forEach(this::enqueue);
    queued.addAll(later);
  }

  private void enqueue(Operation operation) {
    if (!operation.result.isDone()) {
      queued.add(operation);
    }
  }

  private void onNoLongerInFlight(Operation operation) {
    bytesInFlight -= operation.request.getSerializedSize();
    operation.mayHaveApplied = false;
  }
}
