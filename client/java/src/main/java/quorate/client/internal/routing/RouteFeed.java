package quorate.client.internal.routing;

import com.google.protobuf.Descriptors.EnumValueDescriptor;
import com.google.protobuf.Message;
import io.grpc.Context;
import io.grpc.MethodDescriptor;
import java.util.Collection;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Retries;
import quorate.client.internal.transport.Subscription;
import quorate.client.v1.RoutingGrpc;
import quorate.client.v1.ShardsGrpc;
import quorate.client.v1.WatchRoutingRequest;
import quorate.client.v1.WatchShardsRequest;

/** Keeps the {@link Routes} of one service current, and keeps the last ones during an outage. */
public final class RouteFeed {
  /** A standby feed serves channels that have made no call yet. */
  record Key(ServiceName name, String zone, boolean isStandby) {}

  final Key key;
  final List<Runnable> listeners = new CopyOnWriteArrayList<>();
  private final Calls calls;
  private final Consumer<String> warnOnce;
  private final Context.CancellableContext context = Context.ROOT.withCancellation();
  private final List<Subscription> watches = new CopyOnWriteArrayList<>();
  /** The outcome of the current attempt to get the first copy. */
  private volatile CompletableFuture<Void> loading = new CompletableFuture<>();
  private volatile boolean isLoaded;
  private volatile Routes routes = Routes.EMPTY;
  /** The version and digest of {@code routes}, from which a new stream resumes. */
  private volatile WatchRoutingRequest known = WatchRoutingRequest.getDefaultInstance();
  private volatile QuorateException fault;

  RouteFeed(Calls calls, Key key, Consumer<String> warnOnce) {
    this.calls = calls;
    this.key = key;
    this.warnOnce = warnOnce;
    Threads.BLOCKING.execute(context.wrap(this::run));
  }

  /** Returns the copy, once both the table and the shard holders have arrived. */
  Optional<Routes> routes() {
    return isLoaded ? Optional.of(routes) : Optional.empty();
  }

  void awaitLoaded() {
    Waits.await(Waits.never(), loading);
  }

  /** Returns why the streams could not be opened. */
  Optional<QuorateException> failure() {
    return Optional.ofNullable(fault);
  }

  /** Returns why the copy is not current. */
  public Optional<QuorateException> fault() {
    return failure().or(() -> watches.stream().flatMap(watch -> watch.task.fault().stream()).findFirst());
  }

  void close() {
    context.cancel(null);
  }

  private void run() {
    int failures = 0;
    while (fault == null || fault.kind() != Kind.CANCELLED) {
      try {
        if (fault != null) {
          Retries.pause(failures);
        }
        follow();
        failures = 0;
        fault = new QuorateException(Kind.UNAVAILABLE, "the watch of " + key.name() + " was interrupted");
      } catch (QuorateException error) {
        failures++;
        failed(error);
      }
    }
  }

  /** Follows the service until one of its streams ends for good. */
  private void follow() {
    var ended = new CompletableFuture<Void>();
    try {
      watchTable(ended);
      var shards = WatchShardsRequest.newBuilder().setNamespace(key.name().namespace());
      shards.setService(key.name().service());
      watch(ShardsGrpc.getWatchMethod(), () -> afterRestore(shards.build()), ended, response -> {
        routes = routes.withShards(response);
      });
      isLoaded = true;
      fault = null;
      loading.complete(null);
      listeners.forEach(Runnable::run);
      Waits.await(Waits.never(), ended);
    } finally {
      ended.complete(null);
      watches.forEach(Subscription::close);
      watches.clear();
    }
  }

  private void watchTable(CompletableFuture<Void> ended) {
    var request = WatchRoutingRequest.newBuilder().setZone(key.zone());
    request.setNamespace(key.name().namespace()).setService(key.name().service());
    Supplier<CompletableFuture<WatchRoutingRequest>> requests =
        () -> CompletableFuture.completedFuture((isLoaded ? request.mergeFrom(known) : request).build());
    watch(RoutingGrpc.getWatchMethod(), requests, ended, response -> {
      routes = routes.withRouting(response);
      known = WatchRoutingRequest.newBuilder()
          .setKnownVersion(response.getVersion()).setKnownDigest(response.getDigest()).build();
      if (hasUnknownSettings(response.getPlan())) {
        warnOnce.accept("the policy of " + key.name() + " has settings that this library ignores; upgrade it");
      }
    });
  }

  /** Applies a stream's responses until {@code ended} completes, and waits for the first. */
  private <Q, R> void watch(MethodDescriptor<Q, R> method, Supplier<CompletableFuture<Q>> requests,
      CompletableFuture<Void> ended, Consumer<R> apply) {
    var applied = new CompletableFuture<Void>();
    var watch = Subscription.ofStream(calls, "the service " + key.name(), method, requests, response -> {
      synchronized (this) {
        // A late response must not change the table to which the next stream's changes apply.
        if (ended.isDone()) {
          applied.completeExceptionally(new QuorateException(Kind.UNAVAILABLE, "the stream was interrupted"));
          return;
        }
        apply.accept(response);
      }
      applied.complete(null);
      listeners.forEach(Runnable::run);
    });
    watches.add(watch);
    watch.task.ended.future().whenComplete((result, error) -> {
      applied.completeExceptionally(new QuorateException(Kind.UNAVAILABLE, "the stream has ended", error));
      ended.complete(null);
    });
    Waits.await(Waits.never(), applied);
  }

  private <Q> CompletableFuture<Q> afterRestore(Q request) {
    // A service without shards has no holders to keep.
    return Instances.afterRestore(calls, isLoaded && routes.shardCount() > 0, request);
  }

  private void failed(QuorateException error) {
    fault = error;
    var attempt = loading;
    if (!isLoaded && error.kind() != Kind.CANCELLED) {
      loading = new CompletableFuture<>();
    }
    attempt.completeExceptionally(error);
    listeners.forEach(Runnable::run);
  }

  /** Returns whether a field's value contains a field or an enum constant of a later release. */
  static boolean hasUnknownSettings(Object value) {
    if (value instanceof Message message) {
      return !message.getUnknownFields().asMap().isEmpty() || hasUnknownSettings(message.getAllFields().values());
    }
    if (value instanceof Collection<?> values) {
      return values.stream().anyMatch(RouteFeed::hasUnknownSettings);
    }
    return value instanceof EnumValueDescriptor constant
        && constant.getType().findValueByNumber(constant.getNumber()) == null;
  }
}
