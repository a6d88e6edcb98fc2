package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannel;
import io.grpc.health.v1.HealthCheckResponse.ServingStatus;
import io.grpc.stub.ClientCalls;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;

/** A policy's effect on a channel. tests/e2e/routing compares the shares of each setting between the libraries. */
class PolicyTest extends RoutingFixture {
  @Test
  void aStandbyGetsCallsOnlyWhileThePrimaryIsUnreachable() throws Exception {
    var primary = registerRelayed(serve("primary"));
    register("standby", instance -> instance.setPriority(1));
    var channel = channel(connect(relayed()));
    eventually(() -> tally(channel).equals(Map.of("primary", 20)));
    relay.cut();
    primary.cut();
    eventually(() -> call(channel).equals("standby"));
    assertEquals(Map.of("standby", 20), tally(channel));
    primary.heal();
    eventually(() -> call(channel).equals("primary"));
    assertEquals(Map.of("primary", 20), tally(channel));
  }

  @Test
  void aHandshakeThatNeverEndsDoesNotPreventFailover() throws Exception {
    registerRelayed(serve("frozen")).holdResponses();
    register("standby", instance -> instance.setPriority(1));
    assertEquals("standby", call(channel(client)));
  }

  @Test
  void aCanaryWithoutAShareGetsOnlyItsRoute() throws Exception {
    register("old", instance -> instance.setVersion("v1"));
    register("new", instance -> instance.setVersion("v2"));
    policy("--split v1=100,v2=0 --route prefix=/test.Web/,header=X-Tester:yes,to=v2");
    var channel = channel(client);
    eventually(() -> call(channel).equals("old") && call(channel, header("x-tester", "yes")).equals("new"));
    assertEquals(Map.of("old", 20), tally(channel, header("x-tester", "no")));
    assertEquals(Map.of("new", 20), tally(channel, header("x-tester", "yes")));
    servers.get("new").shutdown().awaitTermination();
    assertEquals(Map.of("old", 20), tally(channel, header("x-tester", "yes")));
  }

  @Test
  void anEjectedInstanceIsTheLastResort() throws Exception {
    client.register("web", serve("a"));
    client.register("web", serve("b"));
    policy("--eject-after 3 --eject-for 5m");
    var channel = channel(client);
    eventually(() -> tally(channel).equals(Map.of("a", 10, "b", 10)));
    failing.add("b");
    assertEquals(Map.of("a", 17, "UNAVAILABLE", 3), tally(channel));
    failing.clear();
    servers.get("a").shutdown().awaitTermination();
    assertEquals(Map.of("b", 20), tally(channel));
  }

  @Test
  void theTimeoutAppliesUnlessTheCallerHasItsOwn() throws Exception {
    client.register("web", serve("a"));
    policy("--request-timeout 100ms");
    holding.add("a");
    var channel = channel(client);
    var config = Map.of("methodConfig", List.of(Map.of("name", List.of(Map.of()), "timeout", "100s")));
    var builder = client.channelBuilder("quorate:///web", InsecureChannelCredentials.create());
    var configured = build(builder.defaultServiceConfig(config));
    var byStub = background(() -> call(channel, CallOptions.DEFAULT.withDeadlineAfter(100, TimeUnit.SECONDS)));
    var byConfig = background(() -> call(configured));
    var responses = List.of(held.take(), held.take());
    assertEquals("DEADLINE_EXCEEDED", call(channel));
    responses.forEach(Runnable::run);
    assertEquals("aa", byStub.get() + byConfig.get());
  }

  @Test
  void theCircuitBreakerQueuesAndThenRejects() throws Exception {
    client.register("web", serve("a"));
    policy("--circuit-breaker 1:1");
    holding.add("a");
    var channel = channel(client);
    var first = background(() -> call(channel));
    Runnable response = held.take();
    holding.clear();
    // A call that gives up leaves its place in the queue to the next one.
    assertEquals("DEADLINE_EXCEEDED", call(channel, CallOptions.DEFAULT.withDeadlineAfter(50, TimeUnit.MILLISECONDS)));
    var queued = ClientCalls.futureUnaryCall(channel.newCall(METHOD, CallOptions.DEFAULT), StringValue.of(""));
    assertEquals("RESOURCE_EXHAUSTED", call(channel));
    response.run();
    assertEquals("aa", first.get() + queued.get().getValue());
  }

  @Test
  void noQueuedCallIsForgotten() throws Exception {
    client.register("web", serve("a"));
    policy("--circuit-breaker 2:16");
    var channel = channel(client);
    for (var caller : Stream.generate(() -> background(() -> tally(channel))).limit(16).toList()) {
      assertEquals(Map.of("a", 20), caller.get());
    }
  }

  @Test
  void aCallToAFrozenInstanceFails() throws Exception {
    registerRelayed(serve("frozen")).holdResponses();
    assertEquals("UNAVAILABLE", call(channel(client), CallOptions.DEFAULT.withDeadlineAfter(40, TimeUnit.SECONDS)));
  }

  @Test
  void aServiceConfigAddsHealthChecksButKeepsThePolicy() throws Exception {
    client.register("web", serve("primary"));
    register("standby", instance -> instance.setPriority(1));
    var channel = configured(Map.of("loadBalancingConfig", List.of(Map.of("round_robin", Map.of())),
        "healthCheckConfig", Map.of("serviceName", "")));
    eventually(() -> tally(channel).equals(Map.of("primary", 20)));
    health.get("primary").setStatus("", ServingStatus.NOT_SERVING);
    eventually(() -> tally(channel).equals(Map.of("standby", 20)));
    health.get("primary").setStatus("", ServingStatus.SERVING);
    eventually(() -> tally(channel).equals(Map.of("primary", 20)));
  }

  @Test
  void aHedgeGoesToAnotherInstance() throws Exception {
    client.register("web", serve("a"));
    client.register("web", serve("b"));
    policy("--balancing random");
    var hedging = Map.of("maxAttempts", 2.0, "hedgingDelay", "0.02s");
    var methods = List.of(Map.of("name", List.of(Map.of()), "hedgingPolicy", hedging, "timeout", "10s"));
    var channel = configured(Map.of("methodConfig", methods));
    eventually(() -> tally(channel).size() == 2);
    holding.add("a");
    assertEquals(Map.of("b", 20), tally(channel));
  }

  private ManagedChannel configured(Map<String, ?> config) {
    return build(client.channelBuilder("quorate:///web", CallerOptions.DEFAULT).defaultServiceConfig(config));
  }
}
