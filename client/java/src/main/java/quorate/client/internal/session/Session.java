package quorate.client.internal.session;

import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.Optional;
import java.util.Random;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Connection;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Failover;
import quorate.client.internal.transport.Retries;
import quorate.client.internal.transport.Rpc;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Connected;
import quorate.client.v1.Lease;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.ReleaseRequest;
import quorate.client.v1.ServerFrame;
import quorate.client.v1.ServerMessage;
import quorate.client.v1.SessionGrpc;
import quorate.client.v1.ZnodesGrpc;

/**
 * Keeps the client's one session, from its first connection until it closes, and replaces the session when it expires.
 * This class has the stream, the clock and the one timer, and {@link SessionState} has the rules. It runs on the
 * {@link Loop}, but any thread may use {@link #call} and the methods that only read.
 */
public final class Session implements Connection.Owner {
  /** Makes the monotonic clock count from the Unix epoch, so that all clients round their heartbeats' times alike. */
  private static final long EPOCH_OFFSET = System.currentTimeMillis() * 1_000_000 - System.nanoTime();
  /** gRPC's flow control is replenished after this many frames. */
  private static final int FRAME_CREDIT = 16;
  /** Closing waits a fifth of the TTL for the session's end, within these limits. */
  private static final Duration CLOSE_TIME_MIN = Duration.ofSeconds(1);
  private static final Duration CLOSE_TIME_MAX = Duration.ofSeconds(8);

  public final Calls calls;
  public final ClaimTable claims;
  public final WatchTable watches;
  private final Connection connection;
  private final SessionState state;
  /** Why the stream is read-only, or null. */
  private volatile QuorateException readOnly;
  private Rpc<ClientFrame, ServerFrame> stream;
  private String streamCredential;
  /** Changes whenever a stream or a connection ends, which cancels the steps that were planned for it. */
  private long generation;
  private long frames;
  /** What the connection had received at the last frame or progress. */
  private long receivedMark;
  private int rejections;
  /** The latest release that was sent beside the stream. */
  private Future<?> release = CompletableFuture.completedFuture(null);
  private Future<?> timer = CompletableFuture.completedFuture(null);
  private long timerAt = SessionState.NEVER;
  private boolean isStepQueued;
  private boolean isClosed;

  public Session(Calls calls, String label) {
    Callbacks.reserveThreads();
    this.calls = calls;
    connection = calls.connection;
    state = new SessionState(calls.ttl, new Random(), this::wake, calls.retryLog::report);
    state.label = label;
    claims = state.claims;
    watches = state.watches;
  }

  public void start() {
    connection.setTimers(ttl(), state.heartbeatInterval());
    connection.start(this);
  }

  @Override
  public void onOpened() {
    open();
  }

  @Override
  public void onLost(QuorateException reason) {
    detach(reason);
  }

  @Override
  public Optional<Lease> renewableLease() {
    return state.renewableLease();
  }

  /** Sends a request that is retried until the client's timeout. */
  public Operation call(Operation operation) {
    calls.loop.execute(() -> {
      if (isClosed) {
        operation.giveUp(Errors.closed());
      } else if (operation.request.getSerializedSize() > Operation.BYTES_MAX) {
        operation.giveUp(Operation.tooLarge());
      } else {
        operation.deadline = now() + calls.timeout.toNanos();
        state.pipeline.add(operation);
        wake();
      }
    });
    return operation;
  }

  @Override
  public Optional<Lease> lease() {
    return state.lease();
  }

  public Duration ttl() {
    return state.ttl();
  }

  /** Returns how long the application may take to stop, before the client releases what it has lost. */
  public Duration timeToStop() {
    return state.timeToStop();
  }

  /** Returns how long the session is certain to last. All holders learn of a lapse before it is renewed again. */
  public Duration remaining() {
    return Duration.ofNanos(state.remaining(now()));
  }

  /** Returns why the client has no working session. */
  public Optional<QuorateException> fault() {
    return Optional.ofNullable(connection.fault()).or(() -> Optional.ofNullable(readOnly));
  }

  /** Ends the session and the connection. During an outage, the session is left to expire. */
  public CompletableFuture<Void> close() {
    var release = lease().filter(open -> connection.isOpen()).map(ReleaseRequest.newBuilder()::setLease);
    if (!isClosed) {
      Callbacks.releaseThreads();
    }
    isClosed = true;
    timer.cancel(false);
    detach(Errors.closed());
    state.expire(Errors.closed());
    state.pipeline.failAll(Errors.closed());
    var released = release.map(request -> calls.idempotentAsync(LocksGrpc.getReleaseMethod(), request.build()).result);
    Duration limit = Collections.max(List.of(calls.ttl.dividedBy(5), CLOSE_TIME_MIN));
    limit = Collections.min(List.of(limit, CLOSE_TIME_MAX));
    return calls.loop.atMost(limit, Waits.all(released.stream().toList())).thenRun(connection::close);
  }

  /** Queues a step, which sends one frame for all requests that the loop has received by then. */
  public void wake() {
    if (!isStepQueued) {
      isStepQueued = true;
      calls.loop.execute(this::step);
    }
  }

  private void step() {
    isStepQueued = false;
    if (isClosed) {
      return;
    }
    long now = now();
    state.advance(now, fault().orElse(null));
    if (connection.fault() != null && state.remaining(now) == 0 && connection.worked.isDone()) {
      // What the client held is expiring by now, so closing need not wait for the releases.
      if (calls.tasks.isClosing()) {
        close();
        return;
      }
      calls.retryLog.report("the client is disconnected, and keeps trying", connection.fault());
    }
    checkProgress(now);
    for (ClientFrame frame = state.nextFrame(now); frame != null; frame = state.nextFrame(now)) {
      if (frame.hasHeartbeat()) {
        connection.onSent();
      }
      stream.send(frame);
    }
    connection.refreshCredential(this::applyCredential);
    wakeAt(state.nextDeadline(), now);
  }

  /** Only moves the timer to an earlier time. A needless step is cheaper than a new timer for each request. */
  private void wakeAt(long time, long now) {
    if (time < timerAt) {
      timer.cancel(false);
      timerAt = time;
      timer = calls.loop.schedule(Duration.ofNanos(time - now), () -> {
        timerAt = SessionState.NEVER;
        wake();
      });
    }
  }

  private void open() {
    if (isClosed) {
      return;
    }
    long opened = generation;
    streamCredential = connection.credential();
    frames = 0;
    connection.onSent();
    stream = connection.call(SessionGrpc.getOpenMethod(), state.connect(now()), null, this::onFrame);
    stream.then(none -> {}, error -> {
      if (generation == opened) {
        onEnded(error);
      }
    });
    wake();
  }

  private void onFrame(ServerFrame frame) {
    Connected connected = frame.getConnected();
    if (frame.hasRefused()) {
      onEnded(Errors.from(frame.getRefused(), 0));
      return;
    }
    // A member before 0.9.0 ignores the request for claims.
    if (frame.hasConnected() && !connected.getWithClaims()) {
      onEnded(new QuorateException(Kind.UNIMPLEMENTED, "the member does not support claims"));
      return;
    }
    if (frames++ % FRAME_CREDIT == 0) {
      stream.request(FRAME_CREDIT);
    }
    receivedMark = connection.receivedBytes();
    boolean wasOwed = state.isAcknowledgementOwed();
    state.onFrame(frame, now());
    if (frame.hasConnected()) {
      rejections = 0;
      readOnly = connected.hasReadOnly() ? Errors.from(connected.getReadOnly(), 0) : null;
      connection.setTimers(ttl(), state.heartbeatInterval());
      connection.onServing();
    }
    if (wasOwed && !state.isAcknowledgementOwed()) {
      connection.onAcknowledged();
    } else if (wasOwed && showsProgress(frame)) {
      connection.onProgress();
    }
    wake();
  }

  /** Events do not count, because they arrive even if the member receives no requests. */
  private static boolean showsProgress(ServerFrame frame) {
    return frame.getReceiving() || frame.getMessagesList().stream().anyMatch(ServerMessage::hasReply);
  }

  private void onEnded(QuorateException error) {
    detach(error);
    if (error.kind() == Kind.SESSION_EXPIRED && lease().isPresent()) {
      state.expire(new QuorateException(Kind.UNAVAILABLE, "the client's session has ended", error));
      connection.onAcknowledged();
      open();
    } else if (Connection.mustLeave(error)) {
      boolean isTooOld = error.kind() == Kind.UNIMPLEMENTED;
      connection.leave(isTooOld ? Errors.tooOld("this library needs cluster version 8") : error);
    } else {
      calls.retryLog.report(error);
      connection.onRejected(error);
      // Other members would reject a new session too. An existing one still needs its renewals.
      if (lease().isEmpty()) {
        connection.onAcknowledged();
      }
      calls.loop.schedule(Retries.backOff(++rejections), unlessDetached(this::open));
    }
  }

  private void detach(QuorateException reason) {
    generation++;
    if (stream != null) {
      stream.cancel();
      stream = null;
    }
    state.detach(reason);
    wake();
  }

  @Override
  public Runnable onRenewing() {
    long sentAt = now();
    Optional<Lease> renewed = lease();
    return () -> {
      // The session may have been replaced while the call was in flight.
      if (renewed.equals(lease())) {
        state.onRenewed(sentAt, now());
        wake();
      }
    };
  }

  /** Other clients must not wait for this one's large writes. If this fails, the release on the stream applies. */
  private void releaseBesideStream() {
    var request = claims.pendingReleases();
    if (release.isDone() && state.isServing() && request.getOperationsCount() > 0) {
      release = connection.call(ZnodesGrpc.getMultiMethod(), request, Waits.after(ttl()), null).result;
    }
  }

  /** Runs at intervals while a response is late. */
  private void checkProgress(long now) {
    if (now < state.checkAt()) {
      return;
    }
    state.onChecked(now);
    releaseBesideStream();
    if (connection.receivedBytes() - receivedMark >= Failover.LARGE_FRAME_BYTES) {
      receivedMark = connection.receivedBytes();
      connection.onProgress();
    }
  }

  /** Replaces a stream whose credential is outdated, because it keeps the rights with which it was opened. */
  private void applyCredential() {
    if (state.isServing() && !Objects.equals(connection.credential(), streamCredential)) {
      detach(new QuorateException(Kind.UNAVAILABLE, "the client is logging in with its new credential"));
      open();
    }
  }

  private Runnable unlessDetached(Runnable action) {
    long planned = generation;
    return () -> {
      if (generation == planned) {
        action.run();
      }
    };
  }

  private static long now() {
    return System.nanoTime() + EPOCH_OFFSET;
  }
}
