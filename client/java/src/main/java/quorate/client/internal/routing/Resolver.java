package quorate.client.internal.routing;

import io.grpc.Attributes;
import io.grpc.ChannelCredentials;
import io.grpc.EquivalentAddressGroup;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import io.grpc.LoadBalancerRegistry;
import io.grpc.ManagedChannelBuilder;
import io.grpc.NameResolver;
import io.grpc.Status;
import io.grpc.StatusOr;
import io.grpc.SynchronizationContext;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.HashSet;
import java.util.IdentityHashMap;
import java.util.Map;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Function;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.RoutingTarget;

/** Resolves {@code quorate:///SERVICE}, and passes the service's {@link Routes} to the {@link Balancer}. */
public final class Resolver extends NameResolver {
  static final Attributes.Key<Update> UPDATE = Attributes.Key.create("quorate-routes");
  private static final String PREFIX = "quorate:///";

  static {
    LoadBalancerRegistry.getDefaultRegistry().register(new Balancer.Provider());
  }

  /**
   * What the balancer needs. {@code groups} has the addresses that are known, by instance id. No call may
   * use a standby.
   */
  record Update(Routes routes, CallerSettings options, Function<RoutingTarget, InstanceSecurity> securities,
      Map<String, EquivalentAddressGroup> groups, Addresses addresses, boolean isStandby) {}

  private final RouteFeeds feeds;
  private final ServiceName name;
  private final CallerSettings options;
  private final IdentityFilter filter;
  /** The channel's last table, or null. gRPC replaces the resolver of a channel that goes idle. */
  private final AtomicReference<Routes> lastRoutes;
  private final Standbys standbys;
  private final SynchronizationContext context;
  private final Runnable onChange;
  private final Addresses addresses;
  private Listener2 listener;
  private RouteFeed feed;
  private Kind reportedError;
  private boolean hasPublished;
  private boolean isRefreshOverdue;

  private Resolver(RouteFeeds feeds, ServiceName name, CallerSettings options, IdentityFilter filter,
      AtomicReference<Routes> lastRoutes, Standbys standbys, Args args) {
    this.feeds = feeds;
    this.name = name;
    this.options = options;
    this.filter = filter;
    this.lastRoutes = lastRoutes;
    this.standbys = standbys;
    context = args.getSynchronizationContext();
    onChange = new Coalesced(context, this::publish);
    addresses = new Addresses(context, onChange);
  }

  // The replacement for nameResolverFactory, setNameResolverArg, is missing from gRPC 1.68.
  @SuppressWarnings("deprecation")
  public static ManagedChannelBuilder<?> channelBuilder(
      RouteFeeds feeds, String namespace, String target, CallerSettings options) {
    if (!target.matches(PREFIX + "([a-z0-9-]+/)?[a-z0-9-]+")) {
      throw new IllegalArgumentException("the target \"" + target + "\" is not quorate:///[NAMESPACE/]SERVICE");
    }
    ServiceName name = ServiceName.parse(target.substring(PREFIX.length()), namespace);
    var filter = new IdentityFilter(feeds, name);
    var lastRoutes = new AtomicReference<Routes>();
    var standbys = new Standbys();
    var factory = new Factory() {
      @Override
      public NameResolver newNameResolver(URI uri, Args args) {
        return new Resolver(feeds, name, options, filter, lastRoutes, standbys, args);
      }

      @Override
      public String getDefaultScheme() {
        return "quorate";
      }
    };
    ChannelCredentials credentials = options.tls() != null
        ? InstanceNegotiator.credentials(options.tls())
        : Objects.requireNonNullElseGet(options.credentials(), InsecureChannelCredentials::create);
    ManagedChannelBuilder<?> builder = Grpc.newChannelBuilder(target, credentials)
        .nameResolverFactory(factory)
        .defaultLoadBalancingPolicy(Balancer.NAME)
        .intercept(ResendingCall.interceptor(options.isIdempotent()), standbys)
        // An idle channel stops following the service, and so meets an outage with an old table. 30 days mean never.
        .idleTimeout(30, TimeUnit.DAYS);
    if (options.credentials() != null) {
      builder.addTransportFilter(filter);
    }
    return new BalancedChannelBuilder(builder, feeds::warnOnce, standbys);
  }

  @Override
  public String getServiceAuthority() {
    return name.host();
  }

  @Override
  public void start(Listener2 listener) {
    this.listener = listener;
    follow(standbys.tryAdd(this), feeds.refreshTimeout(false));
  }

  /** Replaces the standby table. Any thread may call this. */
  void onFirstCall() {
    context.execute(() -> {
      if (feed != null) {
        feeds.unsubscribe(feed, onChange);
        // A standby without instances would only fail the call.
        Routes standby = lastRoutes.get();
        follow(false, feeds.refreshTimeout(standby != null && !standby.callable().isEmpty()));
      }
    });
  }

  private void follow(boolean isStandby, Duration refreshTimeout) {
    feed = feeds.subscribe(new RouteFeed.Key(name, options.zone(), isStandby), onChange);
    onChange.run();
    if (lastRoutes.get() != null && !isStandby) {
      Runnable overdue = () -> context.execute(this::onRefreshOverdue);
      Waits.schedule(refreshTimeout, () -> Threads.BLOCKING.execute(overdue));
    }
  }

  @Override
  public void refresh() {
    addresses.refreshAll();
  }

  @Override
  public void shutdown() {
    standbys.remove(this);
    if (feed != null) {
      feeds.unsubscribe(feed, onChange);
      feed = null;
      addresses.retain(Set.of());
    }
  }

  private void onRefreshOverdue() {
    isRefreshOverdue = true;
    publish();
  }

  private void publish() {
    if (feed == null) {
      return;
    }
    var current = feed.routes();
    if (current.isPresent()) {
      publish(current.get());
    } else if (lastRoutes.get() == null) {
      feed.failure().ifPresent(this::report);
    } else if (isRefreshOverdue) {
      // The old table may name instances that have left, so it serves only if no other arrives.
      publish(lastRoutes.get());
    }
  }

  private void publish(Routes routes) {
    lastRoutes.set(routes);
    filter.plan = routes.plan;
    var securities = InstanceSecurity.of(routes, name, options);
    var attributes = new IdentityHashMap<InstanceSecurity, Attributes>();
    var groups = new HashMap<String, EquivalentAddressGroup>();
    var endpoints = new HashSet<String>();
    // These serve a caller who has chosen one of gRPC's own balancers.
    var members = new ArrayList<EquivalentAddressGroup>();
    for (var instance : routes.callable()) {
      endpoints.add(instance.getEndpoint());
      InstanceSecurity security = securities.apply(instance);
      var group = addresses.of(instance.getEndpoint(), attributes.computeIfAbsent(security, this::attributes));
      groups.put(instance.getId(), group);
      if (group != null && Routes.isOnOwnRing(instance) && security.refusal(options) == null) {
        members.add(group);
      }
    }
    addresses.retain(endpoints);
    // Those balancers fail calls without an address, so wait for the first host name.
    if (!hasPublished && !groups.isEmpty() && groups.values().stream().allMatch(Objects::isNull)) {
      return;
    }
    hasPublished = true;
    var update = new Update(routes, options, securities, groups, addresses, feed.key.isStandby());
    listener.onResult(ResolutionResult.newBuilder()
        .setAddressesOrError(StatusOr.fromValue(members))
        .setAttributes(Attributes.newBuilder().set(UPDATE, update).build())
        .build());
  }

  private void report(QuorateException error) {
    // gRPC logs each report, and the feed tries again every second.
    if (error.kind() != reportedError) {
      reportedError = error.kind();
      listener.onError(Status.UNAVAILABLE.withDescription(error.getMessage()).withCause(error));
    }
  }

  private Attributes attributes(InstanceSecurity security) {
    var attributes = Attributes.newBuilder().set(InstanceSecurity.KEY, security);
    if (options.tls() != null && security.usesTls()) {
      attributes.set(EquivalentAddressGroup.ATTR_AUTHORITY_OVERRIDE, security.serverName());
    }
    return attributes.build();
  }
}
