package quorate.client.internal.transport;

import com.google.protobuf.ByteString;
import io.grpc.CallOptions;
import io.grpc.ConnectivityState;
import io.grpc.Deadline;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Future;
import java.util.concurrent.ThreadLocalRandom;
import java.util.function.Consumer;
import quorate.client.ConnectionState;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.ExtendRequest;
import quorate.client.v1.ExtendResponse;
import quorate.client.v1.Lease;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.SessionGrpc;

/**
 * Keeps a channel to a member that works, and starts calls on it. It carries out what {@link Failover} decides, given
 * what the session reports of its stream. A move makes all calls fail over.
 */
public final class Connection {
  /**
   * A member serves 4,096 calls on a connection. Streams leave some of them to unary calls, and both leave some to the
   * {@link #SESSION_METHODS}, which must work however busy the client is.
   */
  private static final int STREAMS_MAX = 3584;
  private static final int CALLS_MAX = 3968;
  private static final Set<MethodDescriptor<?, ?>> SESSION_METHODS =
      Set.of(SessionGrpc.getOpenMethod(), LocksGrpc.getExtendMethod(), LocksGrpc.getReleaseMethod());
  private static final int PASSWORD_BYTES = 16;
  /** A lease that cannot exist, with which a probe only tests its member. */
  private static final Lease NO_LEASE =
      Lease.newBuilder().setPassword(ByteString.copyFrom(new byte[PASSWORD_BYTES])).build();
  /** Keeps the clock above 0, which the failover's times start at. */
  private static final long CLOCK_ORIGIN = System.nanoTime();

  /** The session, as its connection sees it. */
  public interface Owner {
    /** Opens a stream on the new channel. */
    void onOpened();

    void onLost(QuorateException reason);

    Optional<Lease> lease();

    /** Returns the lease that a probe should renew. */
    Optional<Lease> renewableLease();

    /** Returns the action that records the success of a renewal that is sent now. */
    Runnable onRenewing();
  }

  /** Completes when a member first serves the client, and fails if its settings are wrong. */
  public final CompletableFuture<Void> worked = new CompletableFuture<>();
  final Set<Consumer<ConnectionState>> observers = new HashSet<>();
  private final Loop loop;
  private final MemberDialer dialer;
  private final Login login;
  private final ReceivedBytes received = new ReceivedBytes();
  private final Failover failover;
  private final Set<CompletableFuture<Void>> pauses = new LinkedHashSet<>();
  private final Set<Rpc<?, ?>> openCalls = new HashSet<>();
  private Owner owner;
  /** The channel for calls, or null while the client has no member. */
  private ManagedChannel channel;
  /** The latest such channel, which may still be open. */
  private ManagedChannel lastUsed;
  private Future<?> timer = CompletableFuture.completedFuture(null);
  private int openProbes;
  /** When the last probe began, or {@link Failover#NEVER} if there are no spare channels. */
  private long probedAt = Failover.NEVER;
  private boolean isUnresponsive;
  private boolean isAttached;
  private volatile ConnectionState state = ConnectionState.RECONNECTING;
  private volatile QuorateException fault = new QuorateException(Kind.UNAVAILABLE, "no member has responded yet");

  /** {@code login} may be null. */
  public Connection(Loop loop, MemberDialer dialer, Login login) {
    this.loop = loop;
    this.dialer = dialer;
    this.login = login;
    failover = new Failover(dialer.addresses(), limit -> ThreadLocalRandom.current().nextLong(limit / 2, limit));
  }

  public void start(Owner owner) {
    this.owner = owner;
    dialer.open(0, this::use, this::leave);
  }

  public void setTimers(Duration ttl, long heartbeatInterval) {
    failover.setTimers(ttl, heartbeatInterval);
  }

  public ConnectionState state() {
    return state;
  }

  /** Returns why no member serves the client, or null. */
  public QuorateException fault() {
    return fault;
  }

  public boolean isOpen() {
    return channel != null;
  }

  public long receivedBytes() {
    return received.bytes();
  }

  /** Returns the header that new calls carry, or null. */
  public String credential() {
    return login == null ? null : login.header();
  }

  /** Reads the credential's file in the background, if there is one, and then runs {@code onRead} on the loop. */
  public void refreshCredential(Runnable onRead) {
    if (login != null) {
      login.refresh(() -> loop.execute(onRead));
    }
  }

  /** Records that the stream has sent a heartbeat or an attach. */
  public void onSent() {
    failover.onSent(now());
    advance();
  }

  /** Records that the stream has delivered a response, or that a large frame is in transit. */
  public void onProgress() {
    failover.onProgress(now());
    if (isUnresponsive) {
      advance();
    }
  }

  /** Records that the member has acknowledged a heartbeat or an attach, or that no other would do better. */
  public void onAcknowledged() {
    failover.onAcknowledged(now());
    advance();
  }

  /** Starts a call, which fails at once and without effect if there is no channel. The deadline may be null. */
  public <Q, R> Rpc<Q, R> call(MethodDescriptor<Q, R> method, Q request, Deadline deadline, Consumer<R> onMessage) {
    var rpc = new Rpc<Q, R>(loop);
    int limit = onMessage == null ? CALLS_MAX : STREAMS_MAX;
    if (channel == null) {
      rpc.giveUp(fault);
    } else if (openCalls.size() >= limit && !SESSION_METHODS.contains(method)) {
      rpc.giveUp(new QuorateException(Kind.OVERLOADED, "the client has reached its limit of " + limit + " open calls"));
    } else {
      ManagedChannel used = channel;
      openCalls.add(rpc);
      var options = received.callOptions().withCallCredentials(login).withDeadline(deadline);
      rpc.start(used, method, options, request, onMessage);
      rpc.then(response -> openCalls.remove(rpc), error -> {
        openCalls.remove(rpc);
        // Another member may accept the credential, for example if this one lacks the issuer's new key.
        if (channel == used && (Errors.isTransportFailure(error) || error.kind() == Kind.AUTH_FAILED)) {
          leave(error);
        }
      });
    }
    return rpc;
  }

  /** Runs {@code retry} after a backoff, or as soon as there is a new channel. */
  public void backOff(int failuresOfWork, Runnable retry) {
    var pause = loop.delay(Retries.backOff(failuresOfWork));
    pauses.add(pause);
    pause.thenRun(() -> {
      pauses.remove(pause);
      loop.execute(retry);
    });
  }

  public void onServing() {
    isAttached = true;
    fault = null;
    enter(ConnectionState.CONNECTED);
    worked.complete(null);
  }

  /** Records that the member does not attach the session for now. Other calls can still use the channel. */
  public void onRejected(QuorateException reason) {
    isAttached = false;
    record(reason);
    enter(ConnectionState.RECONNECTING);
  }

  /** Returns whether another member may do better. After other errors, a move would only interrupt other streams. */
  public static boolean mustLeave(QuorateException error) {
    return error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.AUTH_FAILED || error.kind() == Kind.UNIMPLEMENTED;
  }

  /** Gives the current member up. */
  public void leave(QuorateException reason) {
    if (failover.hasEnded() || state == ConnectionState.CLOSED) {
      return;
    }
    // Only the first stream shares its failure with a handshake. Later ones follow a probe.
    record(worked.isDone() ? reason : dialer.explain(failover.current(), reason));
    failover.onEnded(now(), reason.kind() == Kind.AUTH_FAILED);
    if (channel != null && !keepsChannel(reason)) {
      dialer.discard(channel);
    }
    drop(ConnectionState.RECONNECTING);
    advance();
  }

  public void close() {
    fault = Errors.closed();
    timer.cancel(false);
    drop(ConnectionState.CLOSED);
    dialer.close();
    loop.close();
    endPauses();
  }

  /** Starts the probe that is due, and sets the timer for the next step. */
  private void advance() {
    if (state == ConnectionState.CLOSED) {
      return;
    }
    long now = now();
    Failover.Probe probe = failover.takeProbe(now);
    if (probe != null) {
      probedAt = now;
      openProbes++;
      // The other members have had their turn, and a proxy may have lost this connection without closing it.
      if (probe.member() == failover.current() && isUnresponsive && channel != null) {
        dialer.discard(channel);
      }
      dialer.open(probe.member(), opened -> probe(probe, opened), error -> onProbeFailed(probe.member(), error));
    } else if (openProbes == 0 && !failover.isSearching()) {
      dialer.onSettled();
      if (now > probedAt + Failover.PROBE_TIMEOUT.toNanos()) {
        probedAt = Failover.NEVER;
        dialer.closeSpares(channel);
      }
    }
    boolean wasUnresponsive = isUnresponsive;
    isUnresponsive = now >= failover.unresponsiveAt();
    if (isUnresponsive && !wasUnresponsive && isAttached) {
      record(new QuorateException(Kind.UNAVAILABLE, "the member has stopped responding"));
      enter(ConnectionState.RECONNECTING);
    } else if (wasUnresponsive && !isUnresponsive && isAttached) {
      onServing();
    }
    timer.cancel(false);
    long next = Math.min(failover.probeAt(), isUnresponsive ? Failover.NEVER : failover.unresponsiveAt());
    // Without a stream, nothing else reads a renewed credential before the next probe.
    if (failover.hasEnded() && login != null) {
      login.refresh(() -> {});
      next = Math.min(next, now + Failover.RESPONSE_DELAY_MAX);
    }
    if (next != Failover.NEVER) {
      timer = loop.schedule(Duration.ofNanos(next - now), this::advance);
    }
  }

  /** Renews the session through a member, which also shows whether that member reaches a quorum. */
  private void probe(Failover.Probe probe, ManagedChannel probed) {
    int waitMs = probe.mayWait() ? (int) Duration.ofNanos(failover.waitOf(probe.member())).toMillis() : 0;
    var request = ExtendRequest.newBuilder().setLease(owner.renewableLease().orElse(NO_LEASE)).setWaitMs(waitMs);
    var options = CallOptions.DEFAULT.withCallCredentials(login).withDeadline(Waits.after(Failover.PROBE_TIMEOUT));
    Runnable onRenewed = owner.onRenewing();
    long bytesBefore = received.bytes();
    var rpc = new Rpc<ExtendRequest, ExtendResponse>(loop);
    rpc.start(probed, LocksGrpc.getExtendMethod(), options, request.build(), null);
    rpc.then(response -> {
      onRenewed.run();
      onProbeSucceeded(probe.member(), probed);
    }, error -> {
      // Any other error, such as that for a session without nodes, comes from a member that works.
      if (!mustLeave(error) && error.detail().isPresent()) {
        onProbeSucceeded(probe.member(), probed);
        return;
      }
      boolean isReplaced = probe.mayWait() && failover.isScout(probe.member());
      // A slow link may delay the response on the stream's channel.
      if ((isReplaced || !keepsChannel(error)) && (probed != channel || received.bytes() == bytesBefore)) {
        dialer.discard(probed);
      }
      onProbeFailed(probe.member(), dialer.explain(probe.member(), error));
    });
  }

  private void onProbeSucceeded(int member, ManagedChannel probed) {
    openProbes--;
    if (channel != null && owner.lease().isEmpty() && channel.getState(false) == ConnectivityState.READY) {
      failover.onOpening();
    }
    if (state != ConnectionState.CLOSED && failover.onProbeSucceeded(member, now())) {
      if (channel != null) {
        record(new QuorateException(Kind.UNAVAILABLE, "the member has stopped responding"));
        drop(ConnectionState.RECONNECTING);
      }
      use(probed);
    }
    advance();
  }

  private void onProbeFailed(int member, QuorateException error) {
    openProbes--;
    failover.onProbeFailed(member, now(), error.kind() == Kind.AUTH_FAILED);
    if (state != ConnectionState.CLOSED && (failover.hasEnded() || !worked.isDone())) {
      record(error);
      if (failover.hasEnded()) {
        owner.onLost(fault);
      }
    }
    advance();
  }

  /** A member's own response keeps its channel, unless a new certificate may need a new one. */
  private static boolean keepsChannel(QuorateException error) {
    return error.detail().isPresent() && error.kind() != Kind.AUTH_FAILED;
  }

  private void use(ManagedChannel next) {
    // The old channel becomes a spare, so that moving back costs no handshake.
    if (lastUsed != next && !openCalls.isEmpty()) {
      var moved = Status.UNAVAILABLE.withDescription("the client has moved to another member");
      List.copyOf(openCalls).forEach(call -> call.giveUp(Errors.from(moved.asRuntimeException())));
    }
    channel = next;
    lastUsed = next;
    owner.onOpened();
    endPauses();
  }

  private void record(QuorateException error) {
    // Once the client has worked, a misconfigured member is only a reason to try the next one.
    if (Retries.isFinal(error, Retries.Phase.CONNECTING)) {
      worked.completeExceptionally(error);
    }
    // Calls that were never sent fail with this fault, so it must look neither final nor like an unknown outcome.
    boolean isSpecific = !Retries.isFinal(error, Retries.Phase.CALLING) && !Errors.isAmbiguous(error);
    Kind kind = isSpecific ? error.kind() : Kind.UNAVAILABLE;
    fault = new QuorateException(kind, "no member serves the client; last failure: " + error.getMessage(), error);
  }

  private void drop(ConnectionState next) {
    channel = null;
    isAttached = false;
    enter(next);
    owner.onLost(fault);
  }

  private void enter(ConnectionState next) {
    if (state != next) {
      state = next;
      List.copyOf(observers).forEach(observer -> observer.accept(next));
    }
  }

  private void endPauses() {
    List.copyOf(pauses).forEach(pause -> pause.complete(null));
  }

  private static long now() {
    return System.nanoTime() - CLOCK_ORIGIN;
  }
}
