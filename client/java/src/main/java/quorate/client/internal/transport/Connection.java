package quorate.client.internal.transport;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.Deadline;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.Consumer;
import java.util.function.Function;
import java.util.function.Supplier;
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
 * Keeps one channel to a healthy member, and starts calls on it.
 *
 * <p>gRPC keeps using a connection whose peer is frozen or gone. So the session calls {@link #check} when a
 * response is late, and {@link #seek} when renewals stop. Replacing the channel makes all its calls fail over.
 */
public final class Connection {
  /**
   * A member serves 4,096 calls on a connection. Streams leave some of them to unary calls, and both leave some to the
   * {@link #SESSION_METHODS}, which must work however busy the client is.
   */
  private static final int STREAMS_MAX = 3584;
  private static final int CALLS_MAX = 3968;
  private static final int SILENCES_PER_TTL = 5;
  private static final Duration SILENCE_MIN = Duration.ofSeconds(1);
  private static final Duration SILENCE_MAX = Duration.ofSeconds(8);
  private static final Set<MethodDescriptor<?, ?>> SESSION_METHODS =
      Set.of(SessionGrpc.getOpenMethod(), LocksGrpc.getExtendMethod(), LocksGrpc.getReleaseMethod());

  /** Completes when a member first serves the client, and fails if its settings are wrong. */
  public final CompletableFuture<Void> worked = new CompletableFuture<>();
  final Set<Consumer<ConnectionState>> observers = new HashSet<>();
  private final Loop loop;
  private final MemberDialer dialer;
  private final Login login;
  private final ReceivedBytes received = new ReceivedBytes();
  private final HealthCheck health;
  private final Set<CompletableFuture<Void>> pauses = new LinkedHashSet<>();
  private Runnable onOpened;
  private Consumer<QuorateException> onLost;
  private ManagedChannel channel;
  private int openCalls;
  private int failures;
  private volatile ConnectionState state = ConnectionState.RECONNECTING;
  private volatile QuorateException fault = new QuorateException(Kind.UNAVAILABLE, "no member has responded yet");

  /** {@code login} may be null. */
  public Connection(Loop loop, MemberDialer dialer, Login login) {
    this.loop = loop;
    this.dialer = dialer;
    this.login = login;
    health = new HealthCheck(loop, dialer, received);
  }

  /** Returns how long a member may send nothing. A session must outlast that, an election and a new connection. */
  public static Duration timeoutFor(Duration ttl) {
    long millis = Math.min(ttl.toMillis() / SILENCES_PER_TTL, SILENCE_MAX.toMillis());
    return Duration.ofMillis(Math.max(millis, SILENCE_MIN.toMillis()));
  }

  public void start(Runnable onOpened, Consumer<QuorateException> onLost) {
    this.onOpened = onOpened;
    this.onLost = onLost;
    dial(Duration.ZERO);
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

  /**
   * Checks the member's health, and replaces the channel unless it is good. {@code onUnresponsive} runs if the
   * member sends nothing for long enough to {@link #seek} another, although the TTL allows for more.
   */
  public void check(Duration ttl, Supplier<Duration> uploadTime, Runnable onUnresponsive, Runnable onHealthy) {
    ManagedChannel checked = channel;
    health.run(checked, timeoutFor(ttl), uploadTime, onUnresponsive).then(serving -> onHealthy.run(), error -> {
      if (channel == checked) {
        replace(error);
      }
    });
  }

  /**
   * Opens further channels beside the current one, until one has renewed the lease or has shown in another way that its
   * member reaches a quorum. That one replaces the current channel, if {@code shouldMove} then agrees.
   * {@code onRenewing} is called as each renewal is sent, and its result if that succeeds.
   */
  public void seek(Optional<Lease> lease, Duration ttl, Supplier<Runnable> onRenewing, BooleanSupplier shouldMove) {
    Function<Channel, CompletableFuture<?>> verify = other -> lease.isEmpty()
        ? CompletableFuture.completedFuture(null)
        : renew(other, lease.get(), ttl, onRenewing.get());
    dialer.start(Duration.ZERO, verify, found -> {
      if (shouldMove.getAsBoolean()) {
        record(new QuorateException(Kind.UNAVAILABLE, "the member does not renew the session"));
        drop(ConnectionState.RECONNECTING);
        use(found);
      } else {
        found.channel().shutdownNow();
      }
    }, error -> {});
  }

  /** Ends a {@link #seek}, because the current member has caught up. */
  public void stopSeeking() {
    if (channel != null) {
      dialer.stop();
    }
  }

  /** Starts a call, which fails at once and without effect if there is no channel. The deadline may be null. */
  public <Q, R> Rpc<Q, R> call(MethodDescriptor<Q, R> method, Q request, Deadline deadline, Consumer<R> onMessage) {
    var rpc = new Rpc<Q, R>(loop);
    int limit = onMessage == null ? CALLS_MAX : STREAMS_MAX;
    if (channel == null) {
      rpc.giveUp(fault);
    } else if (openCalls >= limit && !SESSION_METHODS.contains(method)) {
      rpc.giveUp(new QuorateException(Kind.OVERLOADED, "the client has reached its limit of " + limit + " open calls"));
    } else {
      ManagedChannel used = channel;
      openCalls++;
      var options = received.callOptions().withCallCredentials(login).withDeadline(deadline);
      rpc.start(used, method, options, request, onMessage);
      rpc.then(response -> openCalls--, error -> {
        openCalls--;
        // Another member may accept the credential, for example if this one lacks the issuer's new key.
        if (channel == used && (Errors.isTransportFailure(error) || error.kind() == Kind.AUTH_FAILED)) {
          replace(error);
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
    fault = null;
    enter(ConnectionState.CONNECTED);
    worked.complete(null);
  }

  /** Records that the member does not attach the session for now. Other calls can still use the channel. */
  public void onRejected(QuorateException reason) {
    record(reason);
    enter(ConnectionState.RECONNECTING);
  }

  /** Records a prompt acknowledgement of a heartbeat, after which the next failover starts without a backoff. */
  public void onStable() {
    failures = 0;
    health.resetTimeout();
  }

  public void replace(QuorateException reason) {
    if (channel != null) {
      record(reason);
      drop(ConnectionState.RECONNECTING);
      dial(Retries.backOff(failures++));
    }
  }

  public void close() {
    fault = Errors.closed();
    drop(ConnectionState.CLOSED);
    dialer.close();
    loop.close();
    endPauses();
  }

  private void dial(Duration delay) {
    dialer.start(delay, healthy -> CompletableFuture.completedFuture(null), this::use, this::record);
  }

  private void use(MemberDialer.Found found) {
    dialer.onUsed(found);
    channel = found.channel();
    onOpened.run();
    endPauses();
  }

  private CompletableFuture<Void> renew(Channel other, Lease lease, Duration ttl, Runnable onRenewed) {
    var rpc = new Rpc<ExtendRequest, ExtendResponse>(loop);
    var options = CallOptions.DEFAULT.withCallCredentials(login).withDeadline(Waits.after(ttl));
    rpc.start(other, LocksGrpc.getExtendMethod(), options, ExtendRequest.newBuilder().setLease(lease).build(), null);
    return rpc.result.handle((response, error) -> {
      if (error == null) {
        onRenewed.run();
      } else if (Errors.from(error).kind() != Kind.SESSION_EXPIRED) {
        // That error, which a session without nodes gets too, also comes from a quorum.
        throw Errors.from(error);
      }
      return null;
    });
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
    if (channel != null) {
      channel.shutdownNow();
      channel = null;
    }
    enter(next);
    onLost.accept(fault);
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
}
