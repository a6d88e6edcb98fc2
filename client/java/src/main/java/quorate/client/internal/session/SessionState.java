package quorate.client.internal.session;

import java.time.Duration;
import java.util.Optional;
import java.util.Random;
import java.util.function.Consumer;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.transport.Failover;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Connect;
import quorate.client.v1.Connected;
import quorate.client.v1.Lease;
import quorate.client.v1.Reply;
import quorate.client.v1.ServerFrame;
import quorate.client.v1.ServerMessage;

/**
 * The state machine of docs/reference/session-protocol.md. It takes frames and the time, and says what to send and when
 * its timers are due. Neither it nor its three tables has I/O or a clock: {@link Session} supplies both.
 *
 * <p>Times are nanoseconds of a monotonic clock that counts from the Unix epoch. One heartbeat is in flight at a time,
 * and a handshake counts as one.
 */
final class SessionState {
  /** Later than any time, and small enough to add a duration to. */
  static final long NEVER = Long.MAX_VALUE / 2;
  /** The value of {@link #validUntil} while the session is not valid. It is earlier than any time. */
  private static final long LAPSED = 0;
  private static final int HEARTBEATS_PER_TTL = 4;
  /** Only a heartbeat reveals a frozen member to an idle client, so a long TTL does not space them out. */
  private static final long HEARTBEAT_INTERVAL_MAX = Duration.ofMillis(2500).toNanos();
  /** All clients round a heartbeat's time down to one of this many moments in each interval. */
  private static final int SLOTS_PER_INTERVAL = 5;
  /** A restored cluster waits at most this long for earlier holders, so no renewal may promise more. */
  private static final long VALIDITY_MAX = Duration.ofSeconds(30).toNanos();

  enum Phase { DETACHED, CONNECTING, ATTACHED, READ_ONLY }

  final Pipeline pipeline;
  final ClaimTable claims;
  final WatchTable watches;
  String label = "";
  private final Duration requestedTtl;
  private Phase phase = Phase.DETACHED;
  /** The session's id, password and TTL, or null. Other threads read it, and {@link #validUntil}. */
  private volatile Lease lease;
  private volatile long validUntil = LAPSED;
  private boolean isCredentialRejected;
  /** Whether the member waits to learn that its last frame has arrived. */
  private boolean owesReceipt;
  private long lastZxid;

  private long heartbeatSequence;
  /** When the unacknowledged heartbeat was sent. */
  private long heartbeatSentAt = NEVER;
  /** When the successor of the last acknowledged heartbeat is, or was, due. */
  private long heartbeatDueAt;
  /** When the last check for a late response was made. */
  private long checkedAt;

  /** {@code onQueued} reports that a table has something to send, and {@code onRetry} why a request is repeated. */
  SessionState(Duration ttl, Random random, Runnable onQueued, Consumer<QuorateException> onRetry) {
    requestedTtl = ttl;
    pipeline = new Pipeline(random, onRetry);
    claims = new ClaimTable(pipeline::nextXid, onQueued);
    watches = new WatchTable(operation -> {
      pipeline.add(operation);
      onQueued.run();
    });
  }

  Optional<Lease> lease() {
    return Optional.ofNullable(lease);
  }

  /** Returns the lease, unless the client's credential is rejected, in which case it must lose its locks. */
  Optional<Lease> renewableLease() {
    return lease().filter(open -> !isCredentialRejected);
  }

  /** Returns the TTL that the cluster has granted, or else the requested one. */
  Duration ttl() {
    Lease current = lease;
    return current == null ? requestedTtl : Duration.ofMillis(current.getTtlMs());
  }

  /** Returns the tenth of the TTL that lies between the end of the validity and the earliest expiry. */
  Duration timeToStop() {
    return ttl().dividedBy(10);
  }

  long remaining(long now) {
    return Math.max(0, validUntil - now);
  }

  boolean isServing() {
    return phase == Phase.ATTACHED || phase == Phase.READ_ONLY;
  }

  boolean isAcknowledgementOwed() {
    return heartbeatSentAt != NEVER;
  }

  /** Returns the first frame of a new stream. */
  ClientFrame connect(long now) {
    phase = Phase.CONNECTING;
    heartbeatSentAt = now;
    checkedAt = now;
    // An emptied cluster would never reach a last zxid. None is needed, because all reads are linearizable.
    var connect = Connect.newBuilder().setTimeoutMs((int) requestedTtl.toMillis());
    connect.setWithClaims(true).setWholeValues(true).setLabel(label);
    if (lease != null) {
      connect.getResumeBuilder().setSessionId(lease.getSessionId()).setPassword(lease.getPassword());
    }
    return ClientFrame.newBuilder().setConnect(connect).setAcknowledged(pipeline.acknowledged()).build();
  }

  /** Returns the next frame, or null if there is nothing to send. */
  ClientFrame nextFrame(long now) {
    if (!isServing()) {
      return null;
    }
    var frame = ClientFrame.newBuilder().setAcknowledged(pipeline.acknowledged());
    // The member holds its next messages back for the receipt, so that must not wait in a frame with large writes.
    if (owesReceipt) {
      owesReceipt = false;
      return frame.setReceipt(true).build();
    }
    if (now >= heartbeatAt()) {
      heartbeatSentAt = now;
      frame.getHeartbeatBuilder().setSequence(++heartbeatSequence);
    }
    if (phase == Phase.READ_ONLY) {
      pipeline.fill(frame, true, now);
    } else if (now < validUntil) {
      // In a session that may have expired, a write would have an unknown outcome.
      claims.fill(frame, now, ttlNanos());
      // The member acts only on whole frames, so a release must not share one with a large write.
      if (frame.getRequestsCount() == 0) {
        pipeline.fill(frame, false, now);
      }
    }
    return frame.hasHeartbeat() || frame.getRequestsCount() > 0 ? frame.build() : null;
  }

  void onFrame(ServerFrame frame, long now) {
    owesReceipt |= frame.getNeedsReceipt();
    if (frame.hasConnected()) {
      onConnected(frame.getConnected(), now);
    }
    frame.getNoticesList().forEach(notice -> claims.onNotice(notice, now < validUntil));
    for (ServerMessage message : frame.getMessagesList()) {
      if (message.hasReply()) {
        onReply(message.getReply(), now);
      } else if (message.hasEvent()) {
        lastZxid = Math.max(lastZxid, message.getEvent().getPosition().getZxid());
        watches.onEvent(message.getEvent());
      } else if (message.hasHeartbeat() && message.getHeartbeat().getSequence() == heartbeatSequence) {
        lastZxid = Math.max(lastZxid, message.getHeartbeat().getZxid());
        watches.onHeartbeat(message.getHeartbeat().getDeliveredThrough());
        onAcknowledged(now);
      }
    }
    watches.onFrameEnd();
  }

  void detach(QuorateException reason) {
    phase = Phase.DETACHED;
    heartbeatSentAt = NEVER;
    owesReceipt = false;
    isCredentialRejected |= reason.kind() == Kind.AUTH_FAILED;
    watches.onDetached(reason);
    pipeline.onDetached();
  }

  /** Forgets the session, so that the next stream opens a new one. */
  void expire(QuorateException reason) {
    detach(reason);
    validUntil = LAPSED;
    claims.onExpired();
    pipeline.onExpired(reason);
    lease = null;
  }

  /** Ends the validity and the requests whose time is over. {@code fault} explains an outage, or is null. */
  void advance(long now, QuorateException fault) {
    checkValidity(now);
    pipeline.advance(now, fault);
  }

  /** Returns when the next timer is due. */
  long nextDeadline() {
    long ofStream = Math.min(heartbeatAt(), checkAt());
    return Math.min(Math.min(ofStream, validUntil == LAPSED ? NEVER : validUntil), pipeline.nextDeadline());
  }

  /** Returns when a response counts as late, or again as late. */
  long checkAt() {
    long oldest = heartbeatSentAt;
    // On a read-only stream, the writes and claims of earlier streams wait for the disks, and not for this member.
    if (phase == Phase.ATTACHED) {
      oldest = Math.min(oldest, Math.min(pipeline.waitingSince(), claims.waitingSince()));
    }
    return Math.max(oldest, checkedAt) + Failover.RESPONSE_DELAY_MAX;
  }

  /** Makes a heartbeat due, which shows whether the member or only the response is late. */
  void onChecked(long now) {
    checkedAt = now;
    heartbeatDueAt = Math.min(heartbeatDueAt, now);
  }

  /** Counts the validity from when a renewal was sent, because the cluster's timer cannot have started earlier. */
  void onRenewed(long sentAt, long now) {
    checkValidity(now);
    long until = sentAt + validity();
    // A confirmation can arrive so late that its validity is over, or after that of a later renewal.
    if (lease != null && until > Math.max(now, validUntil)) {
      boolean hadLapsed = validUntil == LAPSED;
      validUntil = until;
      if (hadLapsed) {
        claims.onValidAgain();
      }
    }
  }

  private void onConnected(Connected connected, long now) {
    isCredentialRejected = false;
    checkedAt = Math.max(checkedAt, now);
    if (connected.hasReadOnly()) {
      phase = Phase.READ_ONLY;
    } else {
      attach(connected);
    }
    onAcknowledged(now);
    watches.onAttached();
  }

  private void attach(Connected connected) {
    phase = Phase.ATTACHED;
    var session = Lease.newBuilder().setSessionId(connected.getSessionId()).setPassword(connected.getPassword());
    lease = session.setTtlMs(connected.getTimeoutMs()).build();
    pipeline.onResumed(connected.getLastAppliedWrite());
    claims.onResumed();
    // Attaching is a write, so this member is not merely behind.
    if (connected.getZxid() < lastZxid) {
      watches.onHistoryLost();
    }
    lastZxid = connected.getZxid();
  }

  private void onReply(Reply reply, long now) {
    lastZxid = Math.max(lastZxid, reply.getZxid());
    pipeline.onReply(reply, now);
    if (reply.hasError()) {
      claims.onRejected(reply);
    }
  }

  private void onAcknowledged(long now) {
    long sentAt = heartbeatSentAt;
    if (sentAt == NEVER) {
      return;
    }
    heartbeatSentAt = NEVER;
    long interval = heartbeatInterval();
    // All clients round alike, so that their heartbeats share quorum rounds.
    heartbeatDueAt = sentAt + interval - (sentAt + interval) % (interval / SLOTS_PER_INTERVAL);
    onRenewed(sentAt, now);
  }

  private long heartbeatAt() {
    return isServing() && heartbeatSentAt == NEVER ? heartbeatDueAt : NEVER;
  }

  private void checkValidity(long now) {
    if (validUntil != LAPSED && now >= validUntil) {
      validUntil = LAPSED;
      claims.onLapsed();
    }
  }

  long heartbeatInterval() {
    return Math.min(ttlNanos() / HEARTBEATS_PER_TTL, HEARTBEAT_INTERVAL_MAX);
  }

  /** Leaves holders a tenth of the TTL to stop, because the leader expires the session after 43/40 of it. */
  private long validity() {
    return Math.min(ttlNanos() / 40 * 39, VALIDITY_MAX);
  }

  private long ttlNanos() {
    return ttl().toNanos();
  }
}
