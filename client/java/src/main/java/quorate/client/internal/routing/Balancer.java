package quorate.client.internal.routing;

import io.grpc.ConnectivityState;
import io.grpc.LoadBalancer;
import io.grpc.LoadBalancerProvider;
import io.grpc.Status;
import io.grpc.protobuf.services.HealthCheckingLoadBalancerUtil;
import java.util.HashSet;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ConcurrentHashMap;

/** Connects a gRPC channel to a service's instances, and sends each call where the {@link Selection} says. */
final class Balancer extends LoadBalancer {
  static final String NAME = "quorate";

  // gRPC serialises all calls of a balancer. Only picks run concurrently.
  private final Helper helper;
  private final Runnable wakeCalls;
  private final Router router;
  private final Map<Target, Dialer> dialers = new ConcurrentHashMap<>();
  private final Set<Dialer> unconnected = new HashSet<>();
  private volatile boolean isStandby;

  private Balancer(Helper helper) {
    this.helper = helper;
    wakeCalls = new Coalesced(helper.getSynchronizationContext(), this::publish);
    router = new Router(true, System::nanoTime, wakeCalls);
  }

  @Override
  public Status acceptResolvedAddresses(ResolvedAddresses resolved) {
    Resolver.Update update = resolved.getAttributes().get(Resolver.UPDATE);
    router.update(update.routes(), update.securities());
    var targets = router.selection().targets;
    for (Target target : dialers.keySet()) {
      if (targets.get(target.id) != target) {
        dialers.remove(target).close();
      }
    }
    targets.values().forEach(target -> connect(target, update));
    isStandby = update.isStandby();
    wakeCalls.run();
    return Status.OK;
  }

  @Override
  public void handleNameResolutionError(Status error) {
    var failing = new FixedResultPicker(PickResult.withError(error));
    helper.updateBalancingState(ConnectivityState.TRANSIENT_FAILURE, failing);
  }

  @Override
  public void shutdown() {
    dialers.values().forEach(Dialer::close);
    router.endEjections();
  }

  private void connect(Target target, Resolver.Update update) {
    String refusal = target.security.refusal(update.options());
    if (refusal == null) {
      dialers.computeIfAbsent(target, added -> new Dialer(helper, router, added, update.addresses(), unconnected))
          .update(update.groups().get(target.id));
    } else if (target.state != Target.State.FAILED) {
      target.failure = Status.UNAUTHENTICATED.withDescription(refusal);
      router.setState(target, Target.State.FAILED);
    }
  }

  /** Sets a new picker, with which gRPC picks again for the calls that are waiting. */
  private void publish() {
    helper.updateBalancingState(state(), new SubchannelPicker() {
      @Override
      public PickResult pickSubchannel(PickSubchannelArgs args) {
        if (isStandby) {
          return PickResult.withNoResult();
        }
        RoutedCall call = args.getCallOptions().getOption(RoutedCall.OPTION);
        Status admission = call.admit(router, args);
        return admission.isOk() ? pick(call) : PickResult.withDrop(admission);
      }
    });
  }

  private ConnectivityState state() {
    if (unconnected.size() < dialers.size()) {
      return ConnectivityState.READY;
    }
    boolean hasFailed = dialers.keySet().stream().allMatch(target -> target.state == Target.State.FAILED);
    return hasFailed ? ConnectivityState.TRANSIENT_FAILURE : ConnectivityState.CONNECTING;
  }

  private PickResult pick(RoutedCall call) {
    Selection selection = router.selection();
    Selection.Choice choice = router.queue.reserve(selection, call);
    Target target = choice.target();
    return switch (choice.verdict()) {
      case RESERVED -> send(call, target);
      case PENDING -> PickResult.withNoResult();
      case BUSY -> {
        call.stopWaitingIfClosed();
        yield PickResult.withNoResult();
      }
      case OVERFLOWED -> PickResult.withDrop(Limits.overflow(selection.routes.policy()));
      // The instance may have failed after the selection was made, and the next one may have an alternative.
      case FAILED -> !router.isCurrent(selection)
          ? pick(call)
          : PickResult.withError(target == null ? selection.failure() : target.failure);
    };
  }

  private PickResult send(RoutedCall call, Target target) {
    Dialer dialer = dialers.get(target);
    // The instance was removed just now, so a new picker follows.
    if (dialer == null) {
      router.release(target);
      return PickResult.withNoResult();
    }
    var request = new InFlight(router, target, call.isStream());
    return PickResult.withSubchannel(dialer.subchannel, call.begin(request, dialer));
  }

  static final class Provider extends LoadBalancerProvider {
    @Override
    public LoadBalancer newLoadBalancer(Helper helper) {
      var plain = new Factory() {
        @Override
        public LoadBalancer newLoadBalancer(Helper checking) {
          return new Balancer(checking);
        }
      };
      // This checks the instances' health only if the service config has a healthCheckConfig.
      return HealthCheckingLoadBalancerUtil.newHealthCheckingLoadBalancer(plain, helper);
    }

    @Override
    public String getPolicyName() {
      return NAME;
    }

    @Override
    public boolean isAvailable() {
      return true;
    }

    @Override
    public int getPriority() {
      return 5;
    }
  }
}
