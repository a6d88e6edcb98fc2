package quorate.client.internal.routing;

import io.grpc.CallOptions;
import io.grpc.ClientStreamTracer;
import io.grpc.Deadline;
import io.grpc.LoadBalancer;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.ArrayList;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.TimeUnit;
import java.util.function.Consumer;
import java.util.function.Predicate;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.routing.InFlight.Outcome;
import quorate.client.v1.Policy;

/**
 * What the {@link Balancer} remembers about a call. gRPC may pick for a call many times, and need not use a pick, but
 * the policy's limits must count the call once, and get back all that it has taken.
 */
final class RoutedCall implements Selection.Request {
  static final CallOptions.Key<RoutedCall> OPTION = CallOptions.Key.create("quorate-call");

  /** Set before the call starts. */
  String key;
  private final boolean isIdempotent;
  private final Deadline contextDeadline;
  private final Consumer<String> cancel;
  private final List<Attempt> attempts = new ArrayList<>(1);
  private volatile LoadBalancer.PickSubchannelArgs args;
  /** The queue reads this under its own lock, so it must not need this call's. */
  private final List<Target> tried = new CopyOnWriteArrayList<>();
  private volatile Status timeout;
  private volatile Router router;
  private Status admission;
  private CompletableFuture<Boolean> timer;
  /** The attempts that instances have failed, including those of the caller's own retry policy. */
  private int failures;
  private int retriedFailures;
  private volatile boolean isClosed;

  RoutedCall(boolean isIdempotent, Deadline contextDeadline, Consumer<String> cancel) {
    this.isIdempotent = isIdempotent;
    this.contextDeadline = contextDeadline;
    this.cancel = cancel;
  }

  @Override
  public String key() {
    return key;
  }

  @Override
  public String path() {
    return "/" + args.getMethodDescriptor().getFullMethodName();
  }

  @Override
  public String header(String name) {
    // A route may name an HTTP header that gRPC does not allow, and for which it would refuse to make a key.
    if (!args.getHeaders().keys().contains(name.toLowerCase(Locale.ROOT))) {
      return null;
    }
    return String.join(",", args.getHeaders().getAll(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER)));
  }

  /** Prepares a pick. The first one applies the rate limit, and starts the policy's timeout. */
  Status admit(Router picking, LoadBalancer.PickSubchannelArgs picked) {
    args = picked;
    synchronized (this) {
      if (admission == null) {
        router = picking;
        Policy policy = router.selection().routes.policy();
        admission = router.limits.admit(policy);
        if (isIdempotent && admission.isOk()) {
          router.limits.deposit();
        }
        if (policy.getTimeoutMs() != 0 && deadline() == null && !isClosed) {
          startTimer(Integer.toUnsignedLong(policy.getTimeoutMs()));
        }
        return admission;
      }
    }
    release(attempt -> !attempt.isOpen);
    return admission;
  }

  @Override
  public boolean hasTried(Target target) {
    return tried.contains(target);
  }

  boolean isStream() {
    return args.getMethodDescriptor().getType() != MethodDescriptor.MethodType.UNARY;
  }

  /** Leaves the queue, which a pick can join even after the call has ended. */
  void stopWaitingIfClosed() {
    if (isClosed && router != null) {
      router.stopWaiting(this);
    }
  }

  /** Returns the tracer that reports the outcome of a pick. */
  ClientStreamTracer.Factory begin(InFlight request, Dialer dialer) {
    var attempt = new Attempt(request, dialer);
    if (!tryAdd(attempt)) {
      request.finish(Outcome.NONE);
    }
    return new ClientStreamTracer.Factory() {
      @Override
      public ClientStreamTracer newClientStreamTracer(ClientStreamTracer.StreamInfo info, Metadata headers) {
        attempt.isOpen = true;
        tried.add(request.target);
        return attempt;
      }
    };
  }

  /** Returns whether a rejection can be for this call's key. A handler may have passed on that of another call. */
  synchronized boolean isOwnShard(String shard) {
    int count = router == null ? 0 : router.selection().routes.shardCount();
    return count == 0 || shard.equals(Integer.toString(Xxh64.shardOf(key, count)));
  }

  /** Takes a retry from the budget, if an instance has failed the call since the last one. */
  synchronized boolean tryRetry() {
    if (!isIdempotent || failures == retriedFailures) {
      return false;
    }
    retriedFailures = failures;
    return router.limits.tryRetry(router.selection().routes.policy(), failures);
  }

  synchronized void stopTimer() {
    if (timer != null) {
      timer.complete(false);
    }
  }

  /** Releases what the call holds, and returns the status for its caller. */
  Status close(Status status) {
    synchronized (this) {
      isClosed = true;
      stopTimer();
    }
    stopWaitingIfClosed();
    release(attempt -> true);
    return timeout != null && status.getCode() == Status.Code.CANCELLED ? timeout : status;
  }

  private synchronized boolean tryAdd(Attempt attempt) {
    return !isClosed && attempts.add(attempt);
  }

  /** Ends attempts that will report no outcome. That may pick for other calls, so it must not hold the lock. */
  private void release(Predicate<Attempt> isOver) {
    List<Attempt> over;
    synchronized (this) {
      if (attempts.isEmpty()) {
        return;
      }
      over = attempts.stream().filter(isOver).toList();
      attempts.removeAll(over);
    }
    over.forEach(attempt -> attempt.request.finish(Outcome.NONE));
  }

  /** Returns the caller's own deadline: from the stub, its service config or its context. */
  private Deadline deadline() {
    Deadline option = args.getCallOptions().getDeadline();
    if (option == null || contextDeadline == null) {
      return option == null ? contextDeadline : option;
    }
    return option.minimum(contextDeadline);
  }

  private void startTimer(long millis) {
    timer = new CompletableFuture<Boolean>().completeOnTimeout(true, millis, TimeUnit.MILLISECONDS);
    timer.thenAccept(hasExpired -> {
      if (hasExpired) {
        String reason = "no response within the service policy's timeout of " + millis + " ms";
        timeout = Status.DEADLINE_EXCEEDED.withDescription(reason);
        Threads.BLOCKING.execute(() -> cancel.accept(reason));
      }
    });
  }

  private final class Attempt extends ClientStreamTracer {
    final InFlight request;
    volatile boolean isOpen;
    private final Dialer dialer;
    private volatile boolean isSent;
    private volatile boolean hasResponded;
    private volatile boolean isRejected;

    Attempt(InFlight request, Dialer dialer) {
      this.request = request;
      this.dialer = dialer;
    }

    @Override
    public void outboundHeaders() {
      isSent = true;
    }

    @Override
    public void inboundHeaders() {
      hasResponded = true;
      // gRPC now cancels any hedge that still waits.
      router.stopWaiting(RoutedCall.this);
      request.target.timeouts.set(0);
    }

    @Override
    public void inboundTrailers(Metadata trailers) {
      if (!hasResponded) {
        isRejected = trailers.containsKey(ResendingCall.SHARD);
        request.target.timeouts.set(0);
      }
    }

    @Override
    public void streamClosed(Status status) {
      Outcome outcome = switch (status.getCode()) {
        // Calls that meet a closing connection are not sent, and gRPC repeats them.
        case UNAVAILABLE, INTERNAL, DATA_LOSS -> isRejected || !isSent ? Outcome.NONE : Outcome.FAILED;
        case DEADLINE_EXCEEDED -> timedOut();
        // An instance cancels a call whose deadline has passed, which may arrive before the caller's own timer fires.
        case CANCELLED -> timeout != null || (deadline() != null && deadline().isExpired()) ? timedOut() : Outcome.NONE;
        // Any other error is about the request, not about the instance.
        default -> Outcome.SUCCEEDED;
      };
      synchronized (RoutedCall.this) {
        attempts.remove(this);
        if (outcome == Outcome.FAILED) {
          failures++;
        } else if (isRejected || !isSent) {
          // The call has not run, and its key should stay with this instance.
          tried.remove(request.target);
        }
      }
      request.finish(outcome);
    }

    private Outcome timedOut() {
      if (hasResponded) {
        // A deadline is a usual way to end a stream.
        return args.getMethodDescriptor().getType().serverSendsOneMessage() ? Outcome.FAILED : Outcome.NONE;
      }
      dialer.countTimeout(request.elapsedNanos());
      return Outcome.FAILED;
    }
  }
}
