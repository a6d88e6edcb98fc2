package quorate.client;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import io.grpc.MethodDescriptor;
import java.security.SecureRandom;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.function.Function;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.ClusterGrpc;
import quorate.client.v1.RequestId;
import quorate.client.v1.TimeRequest;

/** Makes unary calls with retries, for what the session does not offer. It also carries the client's shared parts. */
final class Calls {
  private static final SecureRandom RANDOM = new SecureRandom();
  /** The cluster's time is fetched again after this long, because its clock may have been corrected. */
  private static final Duration CLOCK_AGE_MAX = Duration.ofSeconds(30);

  /** What happens if a member receives a request twice. */
  private enum Repeat {
    HARMLESS,
    RECOGNISED,
    FORBIDDEN
  }

  private record Clock(long clusterMillis, long localNanos) {
    Duration age() {
      return Duration.ofNanos(System.nanoTime() - localNanos);
    }
  }

  final Loop loop;
  final Connection connection;
  final Duration timeout;
  final Duration ttl;
  final Tasks tasks = new Tasks();
  final RetryLog retryLog = new RetryLog();
  private Clock clock;

  Calls(Loop loop, Connection connection, Duration timeout, Duration ttl) {
    this.loop = loop;
    this.connection = connection;
    this.timeout = timeout;
    this.ttl = ttl;
  }

  /** Sends a request that is safe to repeat until it succeeds or times out. */
  <Q, R> R idempotent(MethodDescriptor<Q, R> method, Q request) {
    return await(() -> repeatable(method, request, Waits.after(timeout)));
  }

  /** Does the same without blocking. The future completes on the loop. */
  <Q, R> CompletableFuture<R> idempotentAsync(MethodDescriptor<Q, R> method, Q request) {
    return repeatable(method, request, Waits.after(timeout)).result;
  }

  <Q, R> Pending<R> repeatable(MethodDescriptor<Q, R> method, Q request, Deadline deadline) {
    return new Attempts<>(method, Repeat.HARMLESS, deadline).start(request);
  }

  /** Waits for a channel, and sends a request once. */
  <Q, R> Pending<R> once(MethodDescriptor<Q, R> method, Q request) {
    return new Attempts<>(method, Repeat.FORBIDDEN, Waits.after(timeout)).start(request);
  }

  /** Sends a write with the same request id in each attempt, so that it takes effect once. */
  <Q, R> Pending<R> write(MethodDescriptor<Q, R> method, Function<RequestId, Q> withId, Deadline deadline) {
    var attempts = new Attempts<>(method, Repeat.RECOGNISED, deadline);
    loop.execute(() -> {
      if (clock != null && clock.age().compareTo(CLOCK_AGE_MAX) < 0) {
        attempts.start(withId.apply(newId()));
      } else {
        readClock(deadline).then(known -> attempts.start(withId.apply(newId())), attempts::giveUp);
      }
    });
    return attempts;
  }

  /** Fetches the time for request ids, which the cluster compares with its own clock. */
  Pending<Void> readClock(Deadline deadline) {
    var known = new Pending<Void>();
    var request = TimeRequest.getDefaultInstance();
    loop.execute(() -> repeatable(ClusterGrpc.getTimeMethod(), request, deadline).then(time -> {
      clock = new Clock(time.getTimeMs(), System.nanoTime());
      known.result.complete(null);
    }, known::giveUp));
    return known;
  }

  /** Starts a request unless the caller is cancelled, and waits for its result. */
  <R> R await(Supplier<? extends Pending<R>> start) {
    Waits.checkCancelled();
    return start.get().await(loop);
  }

  private RequestId newId() {
    byte[] nonce = new byte[16];
    RANDOM.nextBytes(nonce);
    long now = clock.clusterMillis() + clock.age().toMillis();
    return RequestId.newBuilder().setIssuedAtMs(now).setNonce(ByteString.copyFrom(nonce)).build();
  }

  private final class Attempts<Q, R> extends Pending<R> {
    private final MethodDescriptor<Q, R> method;
    private final Repeat repeat;
    private final Deadline deadline;
    private Rpc<Q, R> rpc;

    Attempts(MethodDescriptor<Q, R> method, Repeat repeat, Deadline deadline) {
      this.method = method;
      this.repeat = repeat;
      this.deadline = deadline;
    }

    Pending<R> start(Q request) {
      var timer = loop.schedule(Duration.ofNanos(deadline.timeRemaining(TimeUnit.NANOSECONDS)), this::timeOut);
      result.whenComplete((response, error) -> timer.cancel(false));
      loop.execute(() -> send(request));
      return this;
    }

    @Override
    void giveUp(QuorateException reason) {
      boolean isInFlight = rpc != null && !rpc.result.isDone();
      mayHaveApplied |= isInFlight && repeat != Repeat.HARMLESS;
      super.giveUp(reason);
      if (isInFlight) {
        rpc.cancel();
      }
    }

    private void send(Q request) {
      if (result.isDone() || deadline.isExpired()) {
        return;
      }
      rpc = connection.call(method, request, deadline, null);
      boolean wasSent = !rpc.result.isDone();
      rpc.then(result::complete, error -> {
        // Such a rejection is the write's outcome. Any other says nothing about earlier attempts.
        if (Retries.isFinal(error, Retries.Phase.ESTABLISHED) && error.kind() != Kind.CANCELLED) {
          result.completeExceptionally(error);
          return;
        }
        mayHaveApplied |= repeat != Repeat.HARMLESS && error.isAmbiguous();
        if (Retries.isFinal(error, Retries.Phase.CALLING) || (repeat == Repeat.FORBIDDEN && wasSent)) {
          giveUp(error);
          return;
        }
        hinder(error);
        retryLog.report(error);
        connection.backOff(failures++, () -> send(request));
      });
    }
  }
}
