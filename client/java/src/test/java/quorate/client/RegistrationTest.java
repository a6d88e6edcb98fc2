package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicBoolean;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;
import quorate.client.v1.ShardPlacement;

class RegistrationTest extends ClusterFixture {
  private static final ShardListener STATELESS = new ShardListener() {};

  private final CompletableFuture<Shard> unloading = new CompletableFuture<>();
  private final CompletableFuture<Void> saved = new CompletableFuture<>();
  private final ShardListener unloadsOnceSaved = new ShardListener() {
    @Override
    public void unload(Shard shard) {
      unloading.complete(shard);
      saved.join();
    }
  };

  @Test
  void anExpiredInstanceReturnsWithNewTokens() throws Exception {
    var registration = connect(relayed().ttl(SHORT_TTL)).register("web", instance("a", 1), 1, STATELESS);
    eventually(() -> registration.shardFor("key").isPresent());
    Shard old = registration.shards().get(0);
    var web = client.follow("web");
    relay.cut();
    eventually(() -> web.instances().isEmpty());
    assertFalse(registration.isValid() || old.isValid());
    relay.heal();
    eventually(() -> registration.shardFor("key").filter(shard -> shard.token() > old.token()).isPresent());
    assertFails(Kind.GUARD_FAILED, client.transaction().guard(old)::commit);
  }

  @Test
  void aRemovedInstanceStaysRemoved() throws Exception {
    var registration = client.register("web", instance("a", 1), 4, STATELESS);
    quorate("service", "deregister", name + "/web", "a");
    registration.ended().get();
    assertEquals(List.of(), client.follow("web").instances());
  }

  @Test
  void closingAReplacedInstanceLeavesItsSuccessor() throws Exception {
    var old = connect(relayed()).register("web", instance("a", 1), 1, STATELESS);
    relay.holdResponses();
    var successor = client.register("web", instance("a", 2), 1, STATELESS);
    Threads.BLOCKING.execute(old::close);
    relay.cut();
    relay.heal();
    old.ended().get();
    // A table that stayed open would learn of the next change only after a delay.
    try (var web = client.follow("web")) {
      assertEquals(List.of(new Owner("a", "127.0.0.1:2")), web.instances());
    }
    successor.close();
    assertEquals(List.of(), client.follow("web").instances());
  }

  @Test
  void aShardMovesOnlyAfterItIsUnloaded() throws Exception {
    var first = client.register("web", instance("a", 1), 1, unloadsOnceSaved);
    eventually(() -> first.shards().size() == 1);
    Threads.BLOCKING.execute(first::close);
    Shard shard = unloading.get();
    var second = client.register("web", instance("b", 2), 1, STATELESS);
    client.transaction().guard(shard).set("/", EMPTY).commit();
    assertTrue(shard.isValid() && first.shards().isEmpty() && second.shards().isEmpty());
    saved.complete(null);
    eventually(() -> second.shards().size() == 1);
    assertFalse(shard.isValid());
  }

  @Test
  void aShardThatFailsToLoadCostsOnlyItself() throws Exception {
    var isBroken = new AtomicBoolean(true);
    var registration = client.register("web", instance("a", 1), 16, new ShardListener() {
      @Override
      public void load(Shard shard) throws IOException {
        if (shard.number() == 0 && isBroken.get()) {
          throw new IOException("the test has damaged this shard");
        }
      }
    });
    eventually(() -> registration.shards().size() == 15);
    assertEquals(1, registration.shards().get(0).number());
    isBroken.set(false);
    eventually(() -> registration.shards().size() == 16);
  }

  @Test
  void aDrainMovesEvenlyPlacedShards() throws Exception {
    var first = client.register("web", instance("a", 1), 8, ShardPlacement.SHARD_PLACEMENT_EVEN, STATELESS);
    var second = client.register("web", instance("b", 2), 8, ShardPlacement.SHARD_PLACEMENT_EVEN, STATELESS);
    eventually(() -> first.shards().size() == 4 && second.shards().size() == 4);
    first.drain(Duration.ofMinutes(5));
    eventually(() -> second.shards().size() == 8);
  }

  @Test
  void aDrainEndsAlthoughMaintenanceReplacesIt() throws Exception {
    var first = client.register("web", instance("a", 1), 1, unloadsOnceSaved);
    eventually(() -> first.shards().size() == 1);
    client.register("web", instance("b", 2), 1, STATELESS);
    first.drain(Duration.ofMinutes(5));
    unloading.get();
    quorate("service", "maintenance", name + "/web", "a");
    saved.complete(null);
    first.drained().get(30, TimeUnit.SECONDS);
  }

  @Test
  void aClosedInstanceReturnsWithoutItsDrain() {
    var instance = instance("a", 1).toBuilder().setGeneration(7).build();
    try (var registration = client.register("web", instance)) {
      registration.drain(Duration.ofMinutes(5));
    }
    client.register("web", instance);
    assertEquals(List.of(new Owner("a", "127.0.0.1:1")), client.follow("web").instances());
  }

  @Test
  void adviceOnAHostNameIsNoFault() throws Exception {
    var registration = client.register("web", instance("a", 1).toBuilder().setAddress("localhost").build());
    registration.drain(Duration.ofMinutes(5));
    registration.drained().get();
    assertEquals(Optional.empty(), registration.fault());
  }

  @Test
  void anotherNumberOfShardsIsRejected() {
    client.register("web", instance("a", 1), 8, STATELESS);
    assertFails(Kind.BAD_ARGUMENTS, () -> client.register("web", instance("b", 2), 9, STATELESS));
    assertEquals(1, client.follow("web").instances().size());
  }

  @Test
  void aFailedDrainStillCloses() throws Exception {
    var registration = connect(relayed().timeout(Duration.ofSeconds(2))).register("web", instance("a", 1));
    relay.cut();
    registration.drainAndClose(Duration.ofMinutes(5));
    relay.heal();
    registration.ended().get();
    assertEquals(List.of(), client.instances("web"));
  }

  @Test
  void anHttpRejectionNamesTheShard() {
    var headers = new HashMap<String, String>();
    assertEquals(421, client.register("web", instance("a", 1), 8, STATELESS).reject("key", headers::put));
    assertEquals(Map.of("quorate-shard", Integer.toString(Shard.of("key", 8))), headers);
  }
}
