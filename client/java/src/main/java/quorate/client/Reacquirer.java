package quorate.client;

import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Task;

/** Acquires a lock or an ephemeral node again whenever it has ended. */
final class Reacquirer<N extends LeasedNode> {
  final Task task;
  private final Calls calls;
  private final Supplier<N> factory;
  private final Function<N, CompletableFuture<?>> use;
  private volatile N current;
  private volatile boolean isClosed;

  /** {@code use} gets each grant, and the next attempt waits for its result. */
  Reacquirer(Calls calls, String name, Supplier<N> factory, Function<N, CompletableFuture<?>> use) {
    this.calls = calls;
    this.factory = factory;
    this.use = use;
    task = new Task(calls, this, name);
    // A malformed argument fails here, on the caller's thread.
    current = factory.get();
    task.start(this::acquire, this::stop);
    task.awaitEstablished(Waits.after(calls.timeout), this::fault);
  }

  Optional<N> held() {
    return Optional.of(current).filter(node -> !isClosed && node.isValid());
  }

  Optional<QuorateException> fault() {
    return current.fault().or(task::fault);
  }

  void close() {
    var released = task.stop();
    if (!current.isWorker()) {
      current.awaitWork();
      Waits.awaitQuietly(calls.ttl.dividedBy(2), released);
    }
  }

  private void stop() {
    isClosed = true;
    calls.loop.execute(() -> {
      // A handle that was never started has nothing to release.
      var released = current.task.isStarted() ? current.task.stop() : CompletableFuture.completedFuture(null);
      released.whenComplete((result, error) -> task.finish(null));
    });
  }

  private void acquire() {
    if (isClosed) {
      return;
    }
    N node = factory.get();
    try {
      node.start();
    } catch (QuorateException closed) {
      task.finish(null);
      return;
    }
    current = node;
    node.task.established.thenRun(task::succeeded);
    node.granted.thenCompose(created -> use.apply(node)).whenCompleteAsync(
        (result, error) -> node.task.finished.whenComplete((released, reported) -> onEnded(error)), calls.loop);
  }

  private void onEnded(Throwable failure) {
    if (isClosed) {
      return;
    }
    if (failure == null) {
      calls.connection.backOff(0, this::acquire);
      return;
    }
    var error = Errors.from(failure.getCause());
    // An earlier node with the path can expire, a deleted parent can return, and the value can be set again.
    if (task.established.isDone() && Set.of(Kind.NODE_EXISTS, Kind.NO_NODE, Kind.TOO_LARGE).contains(error.kind())) {
      task.retryLater(error, this::acquire);
    } else {
      task.failed(error, this::acquire, task::finish);
    }
  }
}
