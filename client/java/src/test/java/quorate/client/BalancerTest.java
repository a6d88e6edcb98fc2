package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertNotEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.ConnectivityState;
import io.grpc.InsecureChannelCredentials;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.ClientCalls;
import java.net.URI;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import quorate.client.internal.routing.ResendingCall;

class BalancerTest extends RoutingFixture {
  @Test
  void keysReachTheirOwnersAndOtherCallsRotateDuringAnOutage() throws Exception {
    var channel = channel(connect(relayed()));
    client.register("web", serve("a"));
    client.register("web", serve("b").toBuilder().setAddress("localhost").setWeight(2).build());
    eventually(() -> !call(channel).equals(call(channel)));
    relay.cut();
    for (int number = 0; number < 30; number++) {
      String key = "key-" + number;
      assertEquals(locate(key), call(channel, Quorate.key(key)));
      assertEquals(locate(key), call(channel, header("quorate-key", key)));
      assertNotEquals(call(channel), call(channel));
    }
  }

  @Test
  void anUnreachableOwnerKeepsItsKeysUntilItIsRemoved() throws Exception {
    client.register("web", serve("a"));
    var dead = client.register("web", instance("b", URI.create("//" + relay.endpoint()).getPort()));
    relay.cut();
    String key = Stream.iterate("k", each -> each + "k").filter(each -> locate(each).equals("b")).findFirst().get();
    var channel = channel(client);
    assertEquals("UNAVAILABLE", call(channel, Quorate.key(key)));
    assertEquals("aa", call(channel) + call(channel));
    dead.close();
    eventually(() -> call(channel, Quorate.key(key)).equals("a"));
  }

  @Test
  void anEmptyServiceFailsUntilItHasAnInstance() throws Exception {
    var channel = channel(client);
    assertEquals("UNAVAILABLE", call(channel));
    assertEquals("UNAVAILABLE", call(channel, Quorate.key("key")));
    client.register("web", serve("a"));
    eventually(() -> call(channel).equals("a"));
  }

  @Test
  void aChannelThatStartsDuringAnOutageRecovers() throws Exception {
    client.register("web", serve("a"));
    var caller = connect(relayed().timeout(Duration.ofSeconds(3)));
    relay.cut();
    var channel = channel(caller);
    assertEquals("UNAVAILABLE", call(channel));
    relay.heal();
    eventually(() -> call(channel).equals("a"));
  }

  @Test
  void theFirstCallMayComeDuringAnOutage() throws Exception {
    client.register("web", serve("a"));
    var channel = channel(connect(relayed()));
    eventually(() -> channel.getState(false) == ConnectivityState.READY);
    relay.cut();
    assertEquals("a", call(channel));
  }

  @Test
  void theFirstCallFindsAnInstanceThatHasJustRegistered() throws Exception {
    var instance = serve("a");
    var caller = connect(settings(MEMBER));
    for (int round = 0; round < 20; round++) {
      var channel = channel(caller);
      eventually(() -> channel.getState(false) == ConnectivityState.TRANSIENT_FAILURE);
      var registration = caller.register("web", instance);
      assertEquals("a", call(channel));
      channel.shutdownNow();
      registration.close();
    }
  }

  @Test
  void anIdleChannelUsesItsLastTableOnlyDuringAnOutage() throws Exception {
    var first = client.register("web", serve("a"));
    var channel = channel(connect(relayed()));
    assertEquals("a", call(channel));
    channel.enterIdle();
    eventually(() -> channel.getState(false) == ConnectivityState.IDLE);
    first.close();
    client.register("web", serve("b"));
    assertEquals("b", call(channel));

    channel.enterIdle();
    eventually(() -> channel.getState(false) == ConnectivityState.IDLE);
    relay.cut();
    assertEquals("b", call(channel));
    client.register("web", serve("c"));
    relay.heal();
    eventually(() -> call(channel).equals("c"));
  }

  @Test
  void onlyRejectionsAreSentAgain() throws Exception {
    client.register("web", serve("without-shards").toBuilder().setWeight(50).build());
    var holder = client.register("web", serve("a"), 4, new ShardListener() {});
    var channel = channel(client);
    errors.addAll(List.of(holder.rejection("key"), holder.rejection("key")));
    assertEquals("a", call(channel, Quorate.key("key")));
    errors.add(Status.UNAVAILABLE.asRuntimeException());
    assertEquals("UNAVAILABLE", call(channel, Quorate.key("key")));
  }

  @Test
  void anErrorThatOnlyCarriesAnotherRejectionIsFinal() throws Exception {
    var holder = client.register("web", serve("a"), 4, new ShardListener() {});
    var channel = channel(client);
    eventually(() -> holder.shards().size() == 4 && client.follow("web").owner("key").isPresent());
    var others = Stream.iterate("k", each -> each + "k").filter(each -> Shard.of(each, 4) != Shard.of("key", 4));
    errors.add(holder.rejection(others.findFirst().get()));
    assertEquals("UNAVAILABLE", call(channel, Quorate.key("key")));
    for (String details : List.of("the token", "another error")) {
      var error = holder.rejection("key");
      error.getTrailers().put(Metadata.Key.of("quorate-rejection", Metadata.ASCII_STRING_MARSHALLER), "token");
      var detailsKey = Metadata.Key.of("grpc-status-details-bin", Metadata.BINARY_BYTE_MARSHALLER);
      error.getTrailers().put(detailsKey, details.getBytes());
      errors.add(error);
    }
    assertEquals("UNAVAILABLE", call(channel, Quorate.key("key")));
    assertTrue(errors.isEmpty());
    // A handler passes on the rejection of a call that it has made without a key.
    errors.add(holder.rejection("key"));
    errors.add(assertThrows(StatusRuntimeException.class,
        () -> ClientCalls.blockingUnaryCall(channel, METHOD, CallOptions.DEFAULT, StringValue.of(""))));
    assertTrue(errors.element().getTrailers().containsKey(ResendingCall.SHARD));
    assertEquals("UNAVAILABLE", call(channel, Quorate.key("key")));
  }

  @Test
  void theCallersServiceConfigApplies() throws Exception {
    client.register("web", serve("a").toBuilder().setAddress("localhost").build());
    var retries = Map.of("maxAttempts", 2.0, "initialBackoff", "0.01s", "maxBackoff", "0.01s", "backoffMultiplier", 1.0,
        "retryableStatusCodes", List.of("ABORTED"));
    var methods = List.of(Map.of("name", List.of(Map.of()), "retryPolicy", retries));
    for (String balancer : List.of("quorate", "round_robin")) {
      var builder = client.channelBuilder("quorate:///web", InsecureChannelCredentials.create());
      builder.defaultServiceConfig(Map.of("methodConfig", methods, "loadBalancingPolicy", balancer));
      errors.add(Status.ABORTED.asRuntimeException());
      assertEquals("a", call(build(builder)));
    }
  }
}
