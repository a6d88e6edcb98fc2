package quorate.client.internal.transport;

import io.grpc.MethodDescriptor;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.internal.concurrent.Mailbox;
import quorate.client.internal.concurrent.Waits;

/** Connects a listener to its source: a watch of the session, a server stream or the connection's state. */
public final class Subscription {
  public final Task task;
  public final Mailbox mailbox = new Mailbox();
  /** Ends what currently feeds the listener. It runs on the loop. */
  public Runnable unsubscribe = () -> {};
  private final Calls calls;

  public Subscription(Calls calls, String name) {
    this.calls = calls;
    task = new Task(calls, this, "the watch of " + name);
  }

  /** Follows a server stream, and waits for its first response. After each interruption, it sends a new request. */
  public static <Q, R> Subscription ofStream(
      Calls calls, String name, MethodDescriptor<Q, R> method, Supplier<CompletableFuture<Q>> next, Consumer<R> to) {
    var subscription = new Subscription(calls, name);
    return subscription.start(() -> subscription.open(method, next, to));
  }

  /** Runs {@code subscribe} on the loop, and waits until the subscription works. */
  public Subscription start(Runnable subscribe) {
    task.start(unlessClosed(subscribe), this::close);
    task.awaitEstablished(Waits.after(calls.timeout), task::fault);
    return this;
  }

  public void close() {
    end(null);
  }

  /** Queues a call of a listener that can end its watch with a {@link RuntimeException}. */
  public void deliver(long bytes, Runnable call) {
    mailbox.post(bytes, () -> {
      try {
        call.run();
      } catch (RuntimeException error) {
        end(error);
      }
    });
  }

  /** Runs {@code retry} after a backoff. A final error ends the subscription, after the events before it. */
  public void failed(QuorateException error, Runnable retry) {
    task.failed(error, unlessClosed(retry), last -> {
      // Until the subscription works, its caller gets the error, and closes it.
      if (!task.established.completeExceptionally(last)) {
        mailbox.post(() -> end(last));
      }
    });
  }

  /** Runs {@code action} on the loop, once the listener has handled all events so far. */
  public void afterListener(Runnable action) {
    mailbox.post(() -> calls.loop.execute(unlessClosed(action)));
  }

  private Runnable unlessClosed(Runnable action) {
    return () -> {
      if (!mailbox.isClosed()) {
        action.run();
      }
    };
  }

  private <Q, R> void open(MethodDescriptor<Q, R> method, Supplier<CompletableFuture<Q>> next, Consumer<R> listener) {
    Consumer<QuorateException> onFailure = error -> failed(error, () -> open(method, next, listener));
    // The request may depend on the responses that the listener has yet to see.
    mailbox.post(() -> CompletableFuture.completedFuture(next).thenCompose(Supplier::get)
        .thenAcceptAsync(request -> receive(method, request, listener, onFailure), calls.loop)
        .exceptionallyAsync(error -> {
          onFailure.accept(Errors.from(error.getCause()));
          return null;
        }, calls.loop));
  }

  private <Q, R> void receive(
      MethodDescriptor<Q, R> method, Q request, Consumer<R> listener, Consumer<QuorateException> onFailure) {
    if (mailbox.isClosed()) {
      return;
    }
    var stream = new AtomicReference<Rpc<Q, R>>();
    stream.set(calls.connection.call(method, request, null, response -> {
      task.succeeded();
      deliver(0, () -> listener.accept(response));
      afterListener(() -> stream.get().request(1));
    }));
    unsubscribe = stream.get()::cancel;
    stream.get().then(none -> {}, onFailure);
  }

  private void end(Throwable error) {
    if (mailbox.close()) {
      calls.loop.execute(() -> unsubscribe.run());
      mailbox.quiet.thenRunAsync(() -> task.finish(error), calls.loop);
    }
  }
}
