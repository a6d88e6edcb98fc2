package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotSame;
import static org.junit.jupiter.api.Assertions.assertSame;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ForwardingClientCall.SimpleForwardingClientCall;
import io.grpc.ForwardingClientCallListener.SimpleForwardingClientCallListener;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.routing.RouteFeed;
import quorate.client.v1.Instance;
import quorate.client.v1.Locality;
import quorate.client.v1.WatchRoutingResponse;

class ServiceTest extends RoutingFixture {
  @Test
  void picksStayInTheZoneUntilItsInstanceIsEjected() throws Exception {
    register("near", instance -> instance.setLocality(Locality.newBuilder().setZone("east")));
    register("far", instance -> instance.setLocality(Locality.newBuilder().setZone("west")));
    policy("--zone-aware true --eject-after 2 --eject-for 5m");
    var service = client.follow("web", CallerOptions.DEFAULT.withZone("east"));
    service.pick().close();
    assertEquals("near", succeed(service.pick()));
    service.pick().close();
    assertEquals("near", succeed(service.pick()));
    service.pick().close();
    service.pick().close();
    assertEquals("far", succeed(service.pick()));
    policy("--eject-after 0");
    eventually(() -> succeed(service.pick()).equals("near"));
  }

  @Test
  void picksObeyTheLimits() throws Exception {
    var service = client.follow("web");
    assertFails(Kind.UNAVAILABLE, service::pick);
    policy("--circuit-breaker 1:0 --request-timeout 2s");
    client.register("web", instance("a", 1));
    eventually(() -> !service.instances().isEmpty());
    try (var pick = service.pick()) {
      assertEquals(Optional.of(Duration.ofSeconds(2)), pick.timeout());
      assertFails(Kind.THROTTLED, service::pick);
    }
    assertEquals("a", succeed(service.pick()));
  }

  @Test
  void aCopyResumesAfterAnOutage() throws Exception {
    var leaving = client.register("web", instance("leaving", 1));
    var updates = new LinkedBlockingQueue<WatchRoutingResponse>();
    var service = connect(relayed().intercept(recording(updates))).follow("web");
    assertTrue(updates.take().getSnapshot());

    relay.cut();
    client.register("web", instance("joining", 2));
    leaving.close();
    relay.heal();
    WatchRoutingResponse resumed = updates.take();
    assertFalse(resumed.getSnapshot());
    assertEquals(List.of("leaving"), resumed.getRemovedList());
    eventually(() -> service.instances().stream().map(Owner::id).toList().equals(List.of("joining")));
  }

  private static ClientInterceptor recording(Queue<WatchRoutingResponse> updates) {
    return new ClientInterceptor() {
      @Override
      public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        return new SimpleForwardingClientCall<>(next.newCall(method, options)) {
          @Override
          public void start(Listener<R> listener, Metadata headers) {
            super.start(new SimpleForwardingClientCallListener<>(listener) {
              @Override
              public void onMessage(R message) {
                if (message instanceof WatchRoutingResponse update) {
                  updates.add(update);
                }
                super.onMessage(message);
              }
            }, headers);
          }
        };
      }
    };
  }

  @Test
  void theLastUserReleasesTheSharedCopy() throws Exception {
    client.register("web", serve("a"));
    var channel = channel(client);
    assertEquals("a", call(channel));
    var service = client.follow("web");
    RouteFeed shared = currentFeed();
    channel.shutdown().awaitTermination(60, TimeUnit.SECONDS);
    client.register("web", serve("b"));
    eventually(() -> service.instances().size() == 2);
    assertSame(shared, currentFeed());
    service.close();
    eventually(() -> shared.fault().map(QuorateException::kind).equals(Optional.of(Kind.CANCELLED)));
    assertNotSame(shared, currentFeed());
  }

  @Test
  void instancesAreFollowedIntoARebuiltCluster() throws Exception {
    // The new cluster must be behind the version that the watch has seen.
    for (int index = 0; index < 50; index++) {
      client.ensurePath("/" + index);
    }
    client.register("web", instance("a", 1));
    var seen = new LinkedBlockingQueue<List<Instance>>();
    connect(relayed()).watchInstances("web", seen::add);
    assertEquals(1, seen.take().size());
    try (var rebuilt = new DevServer(System.getenv("QUORATED"))) {
      relay.redirect(rebuilt.endpoint());
      assertEquals(List.of(), seen.poll(30, TimeUnit.SECONDS));
    }
  }

  @Test
  void instancesAreListedAndFollowedAcrossAnOutage() throws Exception {
    var seen = new LinkedBlockingQueue<List<Instance>>();
    connect(relayed()).watchInstances("web", seen::add);
    assertEquals(List.of(), seen.take());
    policy("--balancing random");
    var first = client.register("web", instance("a", 1).toBuilder().addTags("blue").build());
    assertEquals(List.of("blue"), seen.take().get(0).getTagsList());
    relay.cut();
    first.close();
    client.register("web", instance("b", 2));
    relay.heal();
    assertEquals(List.of("b"), client.instances("web").stream().map(Instance::getId).toList());
    assertEquals(client.instances("web"), seen.take());
  }

  private RouteFeed currentFeed() {
    Runnable listener = () -> {};
    RouteFeed feed = client.feeds.subscribe(client.serviceName("web"), "", listener);
    client.feeds.unsubscribe(feed, listener);
    return feed;
  }

  private static String succeed(Pick pick) {
    pick.succeeded();
    return pick.id();
  }
}
