package quorate.client;

import io.grpc.CallOptions;
import io.grpc.Deadline;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.SessionGrpc;
import quorate.client.v1.ShardsGrpc;

/**
 * Keeps one channel to a healthy member, and starts calls on it.
 *
 * <p>gRPC keeps using a connection whose peer is frozen or gone. So the {@link Session} checks the member, and after
 * any failure has the channel replaced, which makes all its calls fail over.
 */
final class Connection {
  /** A member serves 4,096 calls on a connection. Streams leave some to unary calls, and both leave some to upkeep. */
  private static final int STREAMS_MAX = 3584;
  private static final int CALLS_MAX = 3968;
  private static final Set<MethodDescriptor<?, ?>> UPKEEP = Set.of(
      SessionGrpc.getOpenMethod(),
      ShardsGrpc.getRenewMethod(),
      LocksGrpc.getExtendMethod(),
      LocksGrpc.getReleaseMethod(),
      RegistryGrpc.getDeregisterMethod());

  /** Completes when a member first serves the client, and fails if its settings are wrong. */
  final CompletableFuture<Void> worked = new CompletableFuture<>();
  final Set<Consumer<ConnectionState>> observers = new HashSet<>();
  private final Loop loop;
  private final MemberDialer dialer;
  private final Login login;
  private final Set<CompletableFuture<Void>> pauses = new LinkedHashSet<>();
  private Runnable onOpened;
  private Consumer<QuorateException> onLost;
  private ManagedChannel channel;
  private int openCalls;
  private int failures;
  private long lastServedNanos = System.nanoTime();
  private volatile ConnectionState state = ConnectionState.RECONNECTING;
  private volatile QuorateException fault = new QuorateException(Kind.UNAVAILABLE, "no member has responded yet");

  /** {@code login} may be null. */
  Connection(Loop loop, MemberDialer dialer, Login login) {
    this.loop = loop;
    this.dialer = dialer;
    this.login = login;
  }

  void start(Runnable onOpened, Consumer<QuorateException> onLost) {
    this.onOpened = onOpened;
    this.onLost = onLost;
    dial(Duration.ZERO);
  }

  ConnectionState state() {
    return state;
  }

  /** Returns why no member serves the client, or null. */
  QuorateException fault() {
    return fault;
  }

  boolean isOpen() {
    return channel != null;
  }

  boolean isClosed() {
    return state == ConnectionState.CLOSED;
  }

  /** Returns whether the client is disconnected, and no member has answered a heartbeat for this long. */
  boolean isCutOffFor(Duration duration) {
    return fault != null && System.nanoTime() - lastServedNanos >= duration.toNanos();
  }

  long receivedBytes() {
    return dialer.received.bytes();
  }

  /** Returns the header that new calls carry, or null. */
  String credential() {
    return login == null ? null : login.header();
  }

  Pending<Void> probe() {
    return dialer.probe(channel, Duration.ofMinutes(5));
  }

  /** Starts a call, which fails at once and without effect if there is no channel. The deadline may be null. */
  <Q, R> Rpc<Q, R> call(MethodDescriptor<Q, R> method, Q request, Deadline deadline, Consumer<R> onMessage) {
    var rpc = new Rpc<Q, R>(loop);
    int limit = onMessage == null ? CALLS_MAX : STREAMS_MAX;
    if (channel == null) {
      rpc.giveUp(fault);
    } else if (openCalls >= limit && !UPKEEP.contains(method)) {
      rpc.giveUp(new QuorateException(Kind.OVERLOADED, "the client has reached its limit of " + limit + " open calls"));
    } else {
      ManagedChannel used = channel;
      openCalls++;
      var options = CallOptions.DEFAULT.withCallCredentials(login).withDeadline(deadline);
      rpc.start(used, method, options, request, onMessage);
      rpc.then(response -> openCalls--, error -> {
        openCalls--;
        // Another member may accept the credential, for example if this one lacks the issuer's new key.
        if (channel == used && (error.isTransportFailure() || error.kind() == Kind.AUTH_FAILED)) {
          replace(error);
        }
      });
    }
    return rpc;
  }

  /** Runs {@code retry} after a backoff, or as soon as there is a new channel. */
  void backOff(int failuresOfWork, Runnable retry) {
    var pause = loop.delay(Retries.backOff(failuresOfWork));
    pauses.add(pause);
    pause.thenRun(() -> {
      pauses.remove(pause);
      loop.execute(retry);
    });
  }

  void onServing() {
    fault = null;
    lastServedNanos = System.nanoTime();
    enter(ConnectionState.CONNECTED);
    worked.complete(null);
  }

  /** Records that the channel has lasted for a heartbeat, so that its successor is dialled promptly. */
  void onStable() {
    failures = 0;
    lastServedNanos = System.nanoTime();
  }

  void replace(QuorateException reason) {
    if (channel != null) {
      record(reason);
      drop(ConnectionState.RECONNECTING);
      dial(Retries.backOff(failures++));
    }
  }

  void close() {
    fault = QuorateException.closed();
    drop(ConnectionState.CLOSED);
    dialer.close();
    endPauses();
  }

  private void dial(Duration delay) {
    dialer.start(delay, found -> {
      channel = found;
      onOpened.run();
      endPauses();
    }, this::record);
  }

  private void record(QuorateException error) {
    // Once the client has worked, a misconfigured member is only a reason to try the next one.
    if (Retries.isFinal(error, Retries.Phase.CONNECTING)) {
      worked.completeExceptionally(error);
    }
    Kind kind = Retries.isFinal(error, Retries.Phase.CALLING) || error.isAmbiguous() ? Kind.UNAVAILABLE : error.kind();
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
