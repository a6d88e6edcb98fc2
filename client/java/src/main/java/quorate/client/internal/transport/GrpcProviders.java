package quorate.client.internal.transport;

import io.grpc.LoadBalancerProvider;
import io.grpc.LoadBalancerRegistry;
import io.grpc.NameResolverProvider;
import io.grpc.NameResolverRegistry;
import java.lang.System.Logger.Level;
import java.util.function.Consumer;
import quorate.client.internal.concurrent.Log;

/**
 * Registers gRPC's default balancer and name resolver if they are missing. Several of gRPC's jars have service files of
 * the same name, and a shaded jar keeps only one of each unless its build merges them.
 */
public final class GrpcProviders {
  private GrpcProviders() {}

  public static void registerMissing() {
    var balancers = LoadBalancerRegistry.getDefaultRegistry();
    if (balancers.getProvider("pick_first") == null) {
      create("io.grpc.internal.PickFirstLoadBalancerProvider", LoadBalancerProvider.class, balancers::register);
    }
    var resolvers = NameResolverRegistry.getDefaultRegistry();
    if (resolvers.getProviderForScheme("dns") == null) {
      create("io.grpc.internal.DnsNameResolverProvider", NameResolverProvider.class, resolvers::register);
    }
  }

  private static <T> void create(String name, Class<T> type, Consumer<T> register) {
    try {
      register.accept(Class.forName(name).asSubclass(type).getConstructor().newInstance());
    } catch (ReflectiveOperationException error) {
      Log.LOGGER.log(Level.WARNING, "gRPC lacks " + name + "; merge META-INF/services when you build the jar", error);
    }
  }
}
