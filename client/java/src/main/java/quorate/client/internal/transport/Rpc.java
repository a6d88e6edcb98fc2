package quorate.client.internal.transport;

import com.google.protobuf.Message;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import java.util.function.Consumer;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;

/** One gRPC call, whose responses arrive on the {@link Loop}. Giving it up cancels it. */
public final class Rpc<Q, R> extends Pending<R> {
  /** One response can arrive while the listener handles another. Later ones must be {@linkplain #request requested}. */
  private static final int STREAM_CREDIT = 2;

  private final Loop loop;
  private ClientCall<Q, R> call;

  Rpc(Loop loop) {
    this.loop = loop;
  }

  /**
   * Sends the first request. With {@code onMessage}, the call is a long-lived stream, whose end is always a failure.
   * If that is null, the result is the response, or the merged parts of a streamed one.
   */
  void start(Channel channel, MethodDescriptor<Q, R> method, CallOptions options, Q request, Consumer<R> onMessage) {
    try {
      call = channel.newCall(method, options.withExecutor(loop));
      call.start(new Listener(onMessage), new Metadata());
      call.request(onMessage == null ? Integer.MAX_VALUE : STREAM_CREDIT);
      call.sendMessage(request);
      if (method.getType().clientSendsOneMessage()) {
        call.halfClose();
      }
    } catch (RuntimeException error) {
      fail(error);
    }
  }

  public void send(Q request) {
    try {
      call.sendMessage(request);
    } catch (RuntimeException error) {
      fail(error);
    }
  }

  /** Lets a stream deliver further responses. */
  public void request(int count) {
    call.request(count);
  }

  public void cancel() {
    if (!result.isDone()) {
      giveUp(new QuorateException(Kind.CANCELLED, "the call was cancelled"));
    }
  }

  @Override
  public void giveUp(QuorateException reason) {
    if (call != null && !result.isDone()) {
      call.cancel(reason.getMessage(), null);
    }
    super.giveUp(reason);
  }

  /** Handles an exception from an interceptor or a marshaller. */
  private void fail(RuntimeException error) {
    var status = Status.INTERNAL.withCause(error).asRuntimeException();
    giveUp(new QuorateException(Kind.INTERNAL, "cannot send a request: " + error, status));
  }

  /** Passes everything through the loop's queue, because an interceptor may call it on another thread. */
  private final class Listener extends ClientCall.Listener<R> {
    private final Consumer<R> onMessage;
    private R response;

    Listener(Consumer<R> onMessage) {
      this.onMessage = onMessage;
    }

    @Override
    public void onMessage(R message) {
      loop.execute(() -> {
        if (onMessage == null) {
          response = response instanceof Message earlier ? merge(earlier, (Message) message) : message;
        } else if (!result.isDone()) {
          onMessage.accept(message);
        }
      });
    }

    @Override
    public void onClose(Status status, Metadata trailers) {
      loop.execute(() -> {
        if (status.isOk() && response != null) {
          result.complete(response);
          return;
        }
        Status failure = status.isOk() ? Status.ABORTED.withDescription("the member ended the stream") : status;
        result.completeExceptionally(Errors.from(failure.asRuntimeException(trailers)));
      });
    }

    @SuppressWarnings("unchecked")
    private R merge(Message earlier, Message next) {
      return (R) earlier.toBuilder().mergeFrom(next).build();
    }
  }
}
