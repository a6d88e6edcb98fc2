package quorate.client.internal.routing;

import io.grpc.ForwardingChannelBuilder2;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import java.util.HashMap;
import java.util.Map;
import java.util.function.Consumer;

/** Keeps an application's usual settings from replacing the {@link Balancer}, and starts each channel at once. */
final class BalancedChannelBuilder extends ForwardingChannelBuilder2<BalancedChannelBuilder> {
  private final ManagedChannelBuilder<?> delegate;
  private final Consumer<String> warnOnce;
  private final Standbys standbys;

  BalancedChannelBuilder(ManagedChannelBuilder<?> delegate, Consumer<String> warnOnce, Standbys standbys) {
    this.delegate = delegate;
    this.warnOnce = warnOnce;
    this.standbys = standbys;
  }

  @Override
  public BalancedChannelBuilder defaultServiceConfig(Map<String, ?> config) {
    if (config == null) {
      return super.defaultServiceConfig(null);
    }
    var rest = new HashMap<String, Object>(config);
    rest.remove("loadBalancingConfig");
    rest.remove("loadBalancingPolicy");
    return super.defaultServiceConfig(rest);
  }

  @Override
  public BalancedChannelBuilder defaultLoadBalancingPolicy(String policy) {
    if (!Balancer.NAME.equals(policy)) {
      warnOnce.accept("a channel with the load balancer " + policy + " ignores its service's policy, and all keys");
    }
    return super.defaultLoadBalancingPolicy(policy);
  }

  @Override
  public ManagedChannel build() {
    ManagedChannel channel = super.build();
    // The first call may come during an outage, when it is too late to ask for the instances.
    standbys.start(channel);
    return channel;
  }

  @Override
  protected ManagedChannelBuilder<?> delegate() {
    return delegate;
  }
}
