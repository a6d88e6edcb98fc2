package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Objects;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Connect;
import quorate.client.v1.Connected;
import quorate.client.v1.Consistency;
import quorate.client.v1.ExtendRequest;
import quorate.client.v1.Lease;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.ReleaseRequest;
import quorate.client.v1.ServerFrame;
import quorate.client.v1.ServerMessage;
import quorate.client.v1.SessionGrpc;

/**
 * Keeps a session attached to the client's connection, and replaces it when it expires. This class does the I/O for the
 * {@link Pipeline}, the {@link WatchTable} and the {@link Heartbeats}. It runs on the {@link Loop}.
 */
final class Session {
  /** A read that sees the session's own writes, and asks no quorum. */
  static final Consistency LOCAL_READ = Consistency.newBuilder().setLevel(Consistency.Level.LEVEL_SESSION).build();
  /** After a restore, clients wait at most this long for earlier holders. So no renewal may promise more. */
  static final Duration RESTORE_GRACE = Duration.ofSeconds(30);
  private static final Duration TICK = Duration.ofMillis(100);
  /** How long a client that can do without a session waits after a refusal. */
  private static final Duration REFUSAL_PAUSE = Duration.ofSeconds(30);
  /** gRPC's flow control is replenished after this many frames. */
  private static final int FRAME_CREDIT = 16;

  final Calls calls;
  final WatchTable watches = new WatchTable(this::submit);
  final OwnedNodes nodes;
  private final Connection connection;
  private final Pipeline pipeline;
  private final Heartbeats heartbeats;
  private final SessionBudget budget;
  private final Sessionless sessionless;
  /** The session's id, password and timeout, or null. */
  private volatile Lease lease;
  private volatile QuorateException refusal;
  private long refusedNanos;
  private Validity validity;
  private Rpc<ClientFrame, ServerFrame> stream;
  private String streamCredential;
  private boolean isAttached;
  private boolean isDiscarding;
  private boolean isFlushDue;
  private Pending<?> probe;
  private Deadline nextExtension = Waits.after(Duration.ZERO);
  private Deadline nextWriteCheck = Waits.after(Duration.ZERO);
  private long checkedWrite;
  private long lastTickNanos = System.nanoTime();
  private long frames;
  private long lastHeartbeat;
  private long lastZxid;

  Session(Calls calls, SessionBudget budget) {
    this.calls = calls;
    this.budget = budget;
    connection = calls.connection;
    pipeline = new Pipeline(new Random(), calls.retryLog::report);
    heartbeats = new Heartbeats(calls.ttl);
    sessionless = new Sessionless(calls, watches, this::flushSoon);
    validity = new Validity(calls.loop);
    nodes = new OwnedNodes(this);
  }

  void start() {
    connection.start(this::open, this::detach);
    tick();
  }

  /** Sends a request that is retried until the client's timeout. Any thread may call this. */
  Operation call(Operation operation) {
    operation.deadlineNanos = System.nanoTime() + calls.timeout.toNanos();
    calls.loop.execute(() -> submit(operation));
    return operation;
  }

  Operation submit(Operation operation) {
    if (connection.isClosed()) {
      operation.giveUp(connection.fault());
    } else if (operation.request.getSerializedSize() > Operation.BYTES_MAX) {
      operation.giveUp(new QuorateException(Kind.TOO_LARGE, "the request exceeds " + Operation.BYTES_MAX + " bytes"));
    } else {
      pipeline.add(operation);
      flushSoon();
    }
    return operation;
  }

  Optional<Lease> lease() {
    return Optional.ofNullable(lease);
  }

  /** Returns the timeout that the cluster has granted. */
  Duration ttl() {
    return lease().map(known -> Duration.ofMillis(known.getTtlMs())).orElse(calls.ttl);
  }

  Validity validity() {
    return validity;
  }

  /** Returns why the client has no working session. */
  Optional<QuorateException> fault() {
    return Optional.ofNullable(connection.fault()).or(() -> Optional.ofNullable(refusal));
  }

  /** Has the session replaced once no write is in flight. That deletes all its nodes, and needs no permission. */
  void discardSoon() {
    isDiscarding = true;
    validity.end();
  }

  private void discard() {
    release(new QuorateException(Kind.UNAVAILABLE, "the client has ended its session"));
    open();
  }

  /** Ends the session and the connection. During an outage, the session is left to expire. */
  CompletableFuture<Void> close() {
    var reason = QuorateException.closed();
    pipeline.failAll(reason);
    var limit = connection.isOpen() ? Heartbeats.timeoutFor(calls.ttl) : Duration.ZERO;
    return calls.loop.atMost(limit, release(reason)).thenRun(this::disconnect);
  }

  private void disconnect() {
    connection.close();
    pipeline.failAll(QuorateException.closed());
  }

  private CompletableFuture<?> release(QuorateException reason) {
    Lease ended = lease;
    expire(reason);
    if (ended == null) {
      return CompletableFuture.completedFuture(null);
    }
    return calls.idempotentAsync(LocksGrpc.getReleaseMethod(), ReleaseRequest.newBuilder().setLease(ended).build());
  }

  private void tick() {
    if (connection.isClosed()) {
      return;
    }
    // What the client held has expired by now, so closing need not wait for the releases.
    if (connection.isCutOffFor(ttl()) && calls.tasks.isClosing()) {
      disconnect();
      return;
    }
    calls.loop.schedule(TICK, this::tick);
    long now = System.nanoTime();
    heartbeats.onPaused(now, Math.max(0, now - lastTickNanos - 2 * TICK.toNanos()));
    lastTickNanos = now;
    String credential = connection.credential();
    pipeline.onTick(now, connection.fault());
    if (connection.fault() != null && validity.hasEnded() && connection.worked.isDone()) {
      calls.retryLog.report("the client is disconnected, and keeps trying", connection.fault());
    }
    // Without either, the client is dialling or closing.
    if (stream == null && !sessionless.isActive()) {
      return;
    }
    if (heartbeats.checkTimeout(now, connection.receivedBytes())) {
      connection.replace(new QuorateException(Kind.UNAVAILABLE, "the member did not answer a heartbeat in time"));
      return;
    }
    checkWrites();
    budget.onTick();
    nodes.repeatLateReleases();
    // A member without a quorum still serves these reads, and would look busy.
    if (!heartbeats.isLate(now)) {
      nodes.check();
    }
    if (lease != null && !nodes.isEmpty() && (!isAttached || heartbeats.isLate(now))) {
      extend(now);
    }
    if (isAttached && !Objects.equals(credential, streamCredential)) {
      // A stream keeps the identity with which it was opened.
      detach(new QuorateException(Kind.UNAVAILABLE, "the client is logging in with its new credential"));
      open();
    } else if (isAttached && (isDiscarding || isSurplus()) && !pipeline.hasWritesInFlight()) {
      discard();
    } else if (stream == null && heartbeats.isDue(now) && !wantsSession(now)) {
      probe(now);
    }
    flush();
  }

  /** Returns whether the team needs the session's place in its budget more than this client does. */
  private boolean isSurplus() {
    return budget.isShort() && nodes.isIdle() && watches.size() <= Sessionless.WATCHES_MAX;
  }

  private boolean wantsSession(long now) {
    Duration pause = lease == null && nodes.isEmpty() ? REFUSAL_PAUSE : Duration.ofMillis(500);
    return (lease != null || !isSurplus()) && (refusal == null || now - refusedNanos >= pause.toNanos());
  }

  private void open() {
    if (!connection.isOpen()) {
      return;
    }
    long now = System.nanoTime();
    if (lease == null && isSurplus()) {
      continueWithoutSession();
      probe(now);
      return;
    }
    // An emptied cluster would never reach a last zxid. None is needed, because attaching is a write.
    var connect = Connect.newBuilder().setTimeoutMs((int) calls.ttl.toMillis());
    if (lease != null) {
      connect.getResumeBuilder().setSessionId(lease.getSessionId()).setPassword(lease.getPassword());
    }
    var first = ClientFrame.newBuilder().setConnect(connect).setAcknowledged(pipeline.acknowledged()).build();
    streamCredential = connection.credential();
    heartbeats.onSent(now, connection.receivedBytes());
    frames = 0;
    var opened = connection.call(SessionGrpc.getOpenMethod(), first, null, this::onFrame);
    stream = opened;
    opened.then(none -> {}, error -> {
      if (stream == opened) {
        onEnded(error);
      }
    });
  }

  private void onFrame(ServerFrame frame) {
    long now = System.nanoTime();
    if (frames++ % FRAME_CREDIT == 0) {
      stream.request(FRAME_CREDIT);
    }
    if (frame.hasRefused()) {
      onEnded(QuorateException.from(frame.getRefused(), 0));
    } else if (frame.hasConnected()) {
      onConnected(frame.getConnected());
    }
    for (ServerMessage message : frame.getMessagesList()) {
      if (message.hasReply()) {
        lastZxid = Math.max(lastZxid, message.getReply().getZxid());
        if (message.getReply().getWriteNumber() > 0) {
          heartbeats.onProgress(now);
        }
        pipeline.onReply(message.getReply(), now);
      } else if (message.hasEvent()) {
        lastZxid = Math.max(lastZxid, message.getEvent().getPosition().getZxid());
        watches.onEvent(message.getEvent());
      } else if (message.hasHeartbeat() && message.getHeartbeat().getSequence() == lastHeartbeat) {
        lastZxid = Math.max(lastZxid, message.getHeartbeat().getZxid());
        watches.onHeartbeat(message.getHeartbeat().getDeliveredThrough());
        renew(heartbeats.onAnswered());
        heartbeats.onRoundTrip(now);
        connection.onStable();
      }
    }
    flushSoon();
  }

  private void onConnected(Connected connected) {
    sessionless.stop(new QuorateException(Kind.UNAVAILABLE, "the watch is moving to the client's session"));
    lease = Lease.newBuilder()
        .setSessionId(connected.getSessionId())
        .setPassword(connected.getPassword())
        .setTtlMs(connected.getTimeoutMs())
        .build();
    isAttached = true;
    refusal = null;
    heartbeats.setTtl(ttl());
    renew(heartbeats.onAnswered());
    pipeline.onResumed(connected.getLastAppliedWrite());
    if (connected.getZxid() < lastZxid) {
      watches.onHistoryLost();
    }
    lastZxid = connected.getZxid();
    watches.onAttached();
    connection.onServing();
  }

  private void onEnded(QuorateException error) {
    if (error.kind() == Kind.SESSION_EXPIRED && lease != null) {
      expire(new QuorateException(Kind.UNAVAILABLE, "the client's session has ended", error));
      open();
    } else if (error.kind() == Kind.OVERLOADED && !isAttached) {
      closeStream();
      heartbeats.onAnswered();
      refusal = error;
      refusedNanos = System.nanoTime();
      calls.retryLog.report("working without a session, which locks and ephemeral nodes need", error);
      continueWithoutSession();
    } else {
      connection.replace(error);
    }
  }

  private void continueWithoutSession() {
    pipeline.recallReads();
    sessionless.start();
    connection.onServing();
  }

  private void expire(QuorateException reason) {
    detach(reason);
    lease = null;
    isDiscarding = false;
    validity.end();
    nodes.onExpired();
    pipeline.onExpired(reason);
  }

  private void detach(QuorateException reason) {
    closeStream();
    probe = null;
    sessionless.stop(reason);
    watches.onDetached(reason);
  }

  private void closeStream() {
    var closing = stream;
    stream = null;
    isAttached = false;
    if (closing != null) {
      closing.cancel();
    }
  }

  /** The last tenth of the timeout is the holders' time to stop. */
  private void renew(long sentNanos) {
    if (!isDiscarding) {
      validity = validity.renewedUntil(sentNanos + Math.min(ttl().toNanos() / 10 * 9, RESTORE_GRACE.toNanos()));
    }
  }

  /** Renews the session beside its stream, on which a heartbeat can wait behind megabytes of data. */
  private void extend(long now) {
    if (!nextExtension.isExpired()) {
      return;
    }
    nextExtension = Waits.after(ttl().dividedBy(10));
    var request = ExtendRequest.newBuilder().setLease(lease).build();
    connection.call(LocksGrpc.getExtendMethod(), request, Waits.after(ttl()), null).result.thenRun(() -> {
      if (request.getLease().equals(lease)) {
        renew(now);
      }
    });
  }

  /** A member whose writes stall still answers heartbeats, but knows that it is unhealthy. */
  private void checkWrites() {
    boolean isWaiting = isAttached && pipeline.hasWritesInFlight() && pipeline.acknowledged() == checkedWrite;
    checkedWrite = pipeline.acknowledged();
    if (isWaiting && !nextWriteCheck.isExpired()) {
      return;
    }
    nextWriteCheck = Waits.after(Duration.ofSeconds(1));
    if (isWaiting) {
      var checked = stream;
      connection.probe().then(serving -> {}, error -> {
        if (stream == checked) {
          connection.replace(error);
        }
      });
    }
  }

  /** Checks the member in place of a heartbeat. */
  private void probe(long now) {
    heartbeats.onSent(now, connection.receivedBytes());
    var sent = connection.probe();
    probe = sent;
    sent.then(serving -> {
      if (probe == sent) {
        probe = null;
        heartbeats.onAnswered();
        heartbeats.onRoundTrip(System.nanoTime());
        connection.onStable();
      }
    }, error -> {
      if (probe == sent) {
        connection.replace(error);
      }
    });
  }

  /** Sends one frame for all requests that the loop has received by then. */
  private void flushSoon() {
    if (!isFlushDue) {
      isFlushDue = true;
      calls.loop.execute(this::flush);
    }
  }

  private void flush() {
    isFlushDue = false;
    long now = System.nanoTime();
    if (!isAttached) {
      if (sessionless.isActive() && stream == null && probe == null && wantsSession(now)) {
        open();
      }
      sessionless.serve(pipeline);
      return;
    }
    var frame = ClientFrame.newBuilder();
    if (heartbeats.isDue(now)) {
      heartbeats.onSent(now, connection.receivedBytes());
      frame.getHeartbeatBuilder().setSequence(++lastHeartbeat);
    }
    // A write would have an unknown outcome in a session that is about to end, or may have ended during a pause.
    pipeline.fill(frame, validity.hasEnded() || isSurplus());
    if (frame.hasHeartbeat() || frame.getRequestsCount() > 0) {
      stream.send(frame.build());
    }
  }
}
