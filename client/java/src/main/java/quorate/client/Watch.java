package quorate.client;

import io.grpc.MethodDescriptor;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;

/**
 * A subscription that resumes on another member after any outage. Its listener gets one event at a time, on threads
 * that all watches share, and may block or call the client.
 */
public final class Watch implements AutoCloseable {
  final Task task;
  final Mailbox mailbox = new Mailbox(this::end);
  private final Calls calls;
  /** Ends what currently feeds the watch. It runs on the loop. */
  Runnable unsubscribe = () -> {};

  Watch(Calls calls, String name) {
    this.calls = calls;
    task = new Task(calls, this, "the watch of " + name);
  }

  /** Follows a server stream, and waits for its first response. After each interruption, it sends a new request. */
  <Q, R> Watch(Calls calls, String name, MethodDescriptor<Q, R> method, Supplier<Q> request, Consumer<R> listener) {
    this(calls, name);
    start(() -> open(method, () -> CompletableFuture.completedFuture(request.get()), listener)).awaitStarted();
  }

  /** Does the same without blocking. */
  static <Q, R> Watch stream(
      Calls calls, String name, MethodDescriptor<Q, R> method, Supplier<CompletableFuture<Q>> next, Consumer<R> to) {
    var watch = new Watch(calls, name);
    return watch.start(() -> watch.open(method, next, to));
  }

  /**
   * Returns a future that completes once the watch is closed and its listener has returned. It fails with
   * {@link Kind#WATCH_GAP} if changes were missed, or with the exception that the listener has thrown.
   */
  public CompletableFuture<Void> ended() {
    return task.ended.future();
  }

  /** Returns the error from which the watch is trying to recover. */
  public Optional<QuorateException> fault() {
    return task.fault();
  }

  /** Ends the watch, without waiting for a listener that is running. */
  @Override
  public void close() {
    end(null);
  }

  Watch start(Runnable subscribe) {
    task.start(unlessClosed(subscribe), this::close);
    return this;
  }

  /** Returns a future that completes on the loop, when the watch first works. */
  CompletableFuture<Void> started() {
    return task.established;
  }

  Watch awaitStarted() {
    task.awaitEstablished(Waits.after(calls.timeout));
    return this;
  }

  /** Runs {@code retry} after a backoff. A final error ends the watch, after the events before it. */
  void failed(QuorateException error, Runnable retry) {
    task.failed(error, unlessClosed(retry), last -> mailbox.post(() -> end(last)));
  }

  /** Runs {@code action} on the loop, once the listener has handled all events so far. */
  void afterListener(Runnable action) {
    mailbox.post(() -> calls.loop.execute(unlessClosed(action)));
  }

  private Runnable unlessClosed(Runnable action) {
    return () -> {
      if (!mailbox.isClosed()) {
        action.run();
      }
    };
  }

  private void end(Throwable error) {
    synchronized (mailbox) {
      if (mailbox.isClosed()) {
        return;
      }
      mailbox.close();
    }
    calls.loop.execute(() -> unsubscribe.run());
    mailbox.quiet.thenRunAsync(() -> task.finish(error), calls.loop);
  }

  private <Q, R> void open(MethodDescriptor<Q, R> method, Supplier<CompletableFuture<Q>> next, Consumer<R> listener) {
    Consumer<QuorateException> onFailure = error -> failed(error, () -> open(method, next, listener));
    // The request may depend on the responses that the listener has yet to see.
    mailbox.post(() -> CompletableFuture.completedFuture(next).thenCompose(Supplier::get)
        .thenAcceptAsync(request -> receive(method, request, listener, onFailure), calls.loop)
        .exceptionallyAsync(error -> {
          onFailure.accept(QuorateException.from(error.getCause()));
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
      mailbox.post(() -> listener.accept(response));
      afterListener(() -> stream.get().request(1));
    }));
    unsubscribe = stream.get()::cancel;
    stream.get().then(none -> {}, onFailure);
  }
}
