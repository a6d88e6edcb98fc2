package quorate.client.internal.transport;

import io.grpc.Deadline;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;

/** Makes unary calls with retries, for what the session does not offer. It also carries the client's shared parts. */
public final class Calls {
  private enum Repeat { READ, IDEMPOTENT_WRITE, NEVER }

  public final Loop loop;
  public final Connection connection;
  public final Duration timeout;
  public final Duration ttl;
  public final Tasks tasks = new Tasks();
  public final RetryLog retryLog = new RetryLog();

  public Calls(Loop loop, Connection connection, Duration timeout, Duration ttl) {
    this.loop = loop;
    this.connection = connection;
    this.timeout = timeout;
    this.ttl = ttl;
  }

  /** Sends a request that is safe to repeat until it succeeds or times out. */
  public <Q, R> R idempotent(MethodDescriptor<Q, R> method, Q request) {
    return await(() -> idempotentAsync(method, request));
  }

  /** Does the same without blocking. The result completes on the loop. */
  public <Q, R> Pending<R> idempotentAsync(MethodDescriptor<Q, R> method, Q request) {
    return new Attempts<>(method, Repeat.READ, timeout).start(request);
  }

  /** Does the same as {@link #idempotent} within {@code limit}, but reports a lost response as an unknown outcome. */
  public <Q, R> R idempotentWrite(MethodDescriptor<Q, R> method, Q request, Duration limit) {
    return await(() -> new Attempts<>(method, Repeat.IDEMPOTENT_WRITE, limit).start(request));
  }

  /** Waits for a channel, and sends a request once. */
  public <Q, R> R once(MethodDescriptor<Q, R> method, Q request) {
    return await(() -> new Attempts<>(method, Repeat.NEVER, timeout).start(request));
  }

  /** Starts a request unless the caller is cancelled, and waits for its result. */
  public <R> R await(Supplier<? extends Pending<R>> start) {
    Waits.checkCancelled();
    return start.get().await(loop);
  }

  private final class Attempts<Q, R> extends Pending<R> {
    private final MethodDescriptor<Q, R> method;
    private final Repeat repeat;
    private final Deadline deadline;
    private Rpc<Q, R> rpc;

    Attempts(MethodDescriptor<Q, R> method, Repeat repeat, Duration limit) {
      this.method = method;
      this.repeat = repeat;
      deadline = Waits.after(limit);
    }

    Pending<R> start(Q request) {
      var timer = loop.schedule(Waits.until(deadline), this::timeOut);
      result.whenComplete((response, error) -> timer.cancel(false));
      loop.execute(() -> send(request));
      return this;
    }

    @Override
    public void giveUp(QuorateException reason) {
      boolean isInFlight = rpc != null && !rpc.result.isDone();
      mayHaveApplied |= isInFlight && repeat != Repeat.READ;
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
        // A permanent rejection is the write's outcome. Other errors say nothing about earlier attempts.
        if (Retries.isFinal(error, Retries.Phase.ESTABLISHED) && error.kind() != Kind.CANCELLED) {
          result.completeExceptionally(error);
          return;
        }
        mayHaveApplied |= repeat != Repeat.READ && Errors.isAmbiguous(error);
        if (Retries.isFinal(error, Retries.Phase.CALLING) || (repeat == Repeat.NEVER && wasSent)) {
          giveUp(error);
          return;
        }
        recordError(error);
        retryLog.report(error);
        connection.backOff(failures++, () -> send(request));
      });
    }
  }
}
