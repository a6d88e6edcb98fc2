package quorate.client.internal.routing;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.Context;
import io.grpc.Deadline;
import io.grpc.ForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;
import java.util.function.Predicate;
import java.util.stream.StreamSupport;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/**
 * A call that is sent again while instances reject it for lack of its shard or, if it is idempotent, after a failure.
 * gRPC itself repeats calls that never reached a handler. Its other retries go by the status code alone, and so cannot
 * tell a rejection from a call that may have had an effect.
 */
public final class ResendingCall<Q, R> extends ForwardingClientCall<Q, R> {
  public static final Metadata.Key<String> SHARD = Metadata.Key.of("quorate-shard", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> HEADER = Metadata.Key.of("quorate-key", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<String> TOKEN =
      Metadata.Key.of("quorate-rejection", Metadata.ASCII_STRING_MARSHALLER);
  private static final Metadata.Key<byte[]> DETAILS =
      Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);
  private static final CallOptions.Key<String> KEY = CallOptions.Key.create("quorate-key");
  private static final Duration INTERVAL = Duration.ofMillis(25);
  /** This long after the first rejection, the call fails. */
  private static final Duration HAND_OVER_MAX = Duration.ofSeconds(5);

  private final MethodDescriptor<Q, R> method;
  private final CallOptions options;
  private final Channel channel;
  private final boolean isIdempotent;
  private final Context context = Context.current();
  private final RoutedCall routed;
  /** What the caller has done so far, to repeat on each attempt. Null unless the call can be sent again. */
  private volatile List<Consumer<ClientCall<Q, R>>> steps;
  private volatile ClientCall<Q, R> attempt;
  private volatile Deadline handOverEnd;
  private boolean hasTimedOut;

  private ResendingCall(MethodDescriptor<Q, R> method, CallOptions options, Channel channel, boolean isIdempotent) {
    this.method = method;
    this.channel = channel;
    this.isIdempotent = isIdempotent;
    routed = new RoutedCall(isIdempotent, context.getDeadline(), this::timeOut);
    this.options = options.withOption(RoutedCall.OPTION, routed);
    attempt = channel.newCall(method, this.options);
  }

  /** Returns the interceptor through which all calls of a balanced channel must pass. */
  static ClientInterceptor interceptor(boolean isIdempotent) {
    return new ClientInterceptor() {
      @Override
      public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        return new ResendingCall<>(method, options, next, isIdempotent);
      }
    };
  }

  public static ClientInterceptor withKey(String key) {
    return new ClientInterceptor() {
      @Override
      public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        return next.newCall(method, options.withOption(KEY, key));
      }
    };
  }

  @Override
  public void start(Listener<R> listener, Metadata headers) {
    String option = options.getOption(KEY);
    routed.key = option == null ? headers.get(HEADER) : option;
    if (!method.getType().clientSendsOneMessage() || (routed.key == null && !isIdempotent)) {
      perform(call -> call.start(new AttemptListener(listener), headers));
      return;
    }
    steps = new ArrayList<>();
    perform(call -> {
      // A call takes ownership of its headers.
      var copy = new Metadata();
      copy.merge(headers);
      call.start(new AttemptListener(listener), copy);
    });
  }

  @Override
  public void request(int messages) {
    // This method is thread-safe in gRPC, so a stream's receiver need not wait for its sender.
    if (steps == null) {
      attempt.request(messages);
    } else {
      perform(call -> call.request(messages));
    }
  }

  @Override
  public void setMessageCompression(boolean isEnabled) {
    perform(call -> call.setMessageCompression(isEnabled));
  }

  @Override
  public void sendMessage(Q message) {
    perform(call -> call.sendMessage(message));
  }

  @Override
  public void halfClose() {
    perform(ClientCall::halfClose);
  }

  @Override
  public synchronized void cancel(String message, Throwable cause) {
    // A pending attempt still starts, so that the listener is closed, but it must not send the request.
    var recorded = steps;
    if (recorded != null && !hasTimedOut) {
      recorded.subList(1, recorded.size()).clear();
    }
    perform(call -> call.cancel(message, cause));
  }

  @Override
  protected ClientCall<Q, R> delegate() {
    return attempt;
  }

  private synchronized void timeOut(String reason) {
    cancel(reason, null);
    hasTimedOut = true;
  }

  private synchronized void perform(Consumer<ClientCall<Q, R>> step) {
    // A cancelled call throws if it is used, and the caller may not know of the timeout yet.
    if (hasTimedOut) {
      return;
    }
    var recorded = steps;
    if (recorded != null) {
      recorded.add(step);
    }
    step.accept(attempt);
  }

  private synchronized void resend() {
    attempt = channel.newCall(method, options);
    List.copyOf(steps).forEach(step -> step.accept(attempt));
  }

  /** Returns the delay after which to repeat a call that failed with UNAVAILABLE, or null to give up. */
  private Duration resendDelay(Metadata trailers) {
    if (routed.key != null && isRejection(trailers)) {
      if (handOverEnd == null) {
        handOverEnd = Waits.after(HAND_OVER_MAX);
      }
      if (!handOverEnd.isExpired()) {
        return INTERVAL;
      }
    }
    // If a handler passes this error on, its own caller must not conclude that the handler had no effect.
    trailers.discardAll(SHARD);
    return routed.tryRetry() ? Duration.ZERO : null;
  }

  private boolean isRejection(Metadata trailers) {
    if (!anyValue(trailers, SHARD, routed::isOwnShard)) {
      return false;
    }
    // A Go handler sets trailers before it chooses its error, so a token ties them to the error that they belong to.
    byte[] details = Objects.requireNonNullElse(trailers.get(DETAILS), new byte[0]);
    String text = new String(details, StandardCharsets.ISO_8859_1);
    return !trailers.containsKey(TOKEN) || anyValue(trailers, TOKEN, text::contains);
  }

  /**
   * Gives a rejection a token that matches no error. The application can still recognise it, for example to reopen a
   * stream, but a handler that passes it on is not called again.
   */
  private static void disown(Metadata trailers) {
    if (trailers.containsKey(SHARD)) {
      trailers.discardAll(TOKEN);
      trailers.put(TOKEN, "rejection-of-another-call");
    }
  }

  private static boolean anyValue(Metadata trailers, Metadata.Key<String> key, Predicate<String> condition) {
    Iterable<String> values = trailers.getAll(key);
    return values != null && StreamSupport.stream(values.spliterator(), false).anyMatch(condition);
  }

  private final class AttemptListener extends SimpleForwardingClientCallListener<R> {
    AttemptListener(Listener<R> listener) {
      super(listener);
    }

    @Override
    public void onHeaders(Metadata headers) {
      steps = null;
      // The policy's timeout does not limit how long a stream lasts.
      if (method.getType() != MethodDescriptor.MethodType.UNARY) {
        routed.stopTimer();
      }
      super.onHeaders(headers);
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      Duration delay = status.getCode() == Status.Code.UNAVAILABLE && steps != null ? resendDelay(trailers) : null;
      if (delay == null) {
        disown(trailers);
        super.onClose(routed.close(status), trailers);
      } else {
        Waits.schedule(delay, () -> Threads.BLOCKING.execute(context.wrap(ResendingCall.this::resend)));
      }
    }
  }
}
