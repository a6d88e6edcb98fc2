package quorate.client.internal.routing;

import java.util.List;
import java.util.TreeMap;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import java.util.function.Supplier;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Subscription;
import quorate.client.v1.DiscoverRequest;
import quorate.client.v1.GetFeaturesRequest;
import quorate.client.v1.Instance;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.WatchServiceRequest;

/** Lists and follows the registered instances of a service. */
public final class Instances {
  private Instances() {}

  public static List<Instance> list(Calls calls, ServiceName name) {
    var request = DiscoverRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    return calls.idempotent(RegistryGrpc.getDiscoverMethod(), request.build()).getInstancesList();
  }

  public static Subscription watch(Calls calls, ServiceName name, Consumer<List<Instance>> listener) {
    var request = WatchServiceRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    var byId = new TreeMap<String, Instance>();
    var reported = new AtomicReference<List<Instance>>();
    var method = RegistryGrpc.getWatchServiceMethod();
    // Each stream starts with a snapshot, because a rebuilt cluster reuses versions.
    Supplier<CompletableFuture<WatchServiceRequest>> requests =
        () -> afterRestore(calls, reported.get() != null, request.build());
    return Subscription.ofStream(calls, "the instances of " + name, method, requests, response -> {
      if (response.getSnapshot()) {
        byId.clear();
      }
      response.getRemovedList().forEach(byId::remove);
      response.getPutList().forEach(instance -> byId.put(instance.getId(), instance));
      // The stream also reports changes of the policy, and a new stream may repeat the current state.
      var instances = List.copyOf(byId.values());
      if (!instances.equals(reported.getAndSet(instances))) {
        listener.accept(instances);
      }
    });
  }

  /** Delays a request while a restored cluster may lack instances, because an old copy is then the better one. */
  static <Q> CompletableFuture<Q> afterRestore(Calls calls, boolean hasCopy, Q request) {
    if (!hasCopy) {
      return CompletableFuture.completedFuture(request);
    }
    return calls.idempotentAsync(RegistryGrpc.getGetFeaturesMethod(), GetFeaturesRequest.getDefaultInstance()).result
        .thenCompose(features -> new CompletableFuture<Q>()
            .completeOnTimeout(request, features.getRestoreGraceMs(), TimeUnit.MILLISECONDS));
  }
}
