package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Context;
import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;

/** Leaves the cluster, or a wait for it, while no member responds. */
class ClosingTest extends ClusterFixture {
  @Test
  void closingDoesNotWaitToReleaseWhatHasExpired() throws Exception {
    // Waiting for this long would outlast the test's own timeout.
    var holder = connect(relayed().ttl(SHORT_TTL).timeout(Duration.ofMinutes(4)));
    holder.lock("/lock");
    holder.keepEphemeral("/node", EMPTY);
    holder.register("web", instance("a", 1));
    var sharded = holder.register("orders", instance("a", 1), 1, new ShardListener() {});
    eventually(() -> sharded.shards().size() == 1);
    relay.holdResponses();
    holder.close();
    assertEquals(ConnectionState.CLOSED, holder.state());
  }

  @Test
  void closingReleasesAfterAShortOutage() throws Exception {
    var holder = connect(relayed());
    var lock = holder.lock("/lock");
    relay.cut();
    eventually(() -> holder.state() == ConnectionState.RECONNECTING);
    var closed = CompletableFuture.runAsync(holder::close, Threads.BLOCKING);
    lock.lost().get();
    relay.heal();
    closed.get();
    assertTrue(client.tryLock("/lock", Duration.ZERO).isPresent());
  }

  @Test
  void aDrainKeepsItsWindowInAnOutage() throws Exception {
    // Waiting for this long would outlast the test's own timeout.
    var holder = connect(relayed().timeout(Duration.ofMinutes(4)));
    var registration = holder.register("web", instance("a", 1));
    relay.cut();
    registration.drainAndClose(Duration.ofSeconds(1));
    relay.heal();
    eventually(() -> client.instances("web").isEmpty());
  }

  @Test
  void closingEndsTheClientsThread() throws Exception {
    Thread thread = CompletableFuture.supplyAsync(Thread::currentThread, client.calls.loop).get();
    client.close();
    eventually(() -> !thread.isAlive());
  }

  @Test
  void aContextsDeadlineEndsAnAttemptToLock() {
    var contender = connect(relayed());
    var timer = Executors.newSingleThreadScheduledExecutor();
    resources.add(timer::shutdown);
    relay.holdResponses();
    try (var context = Context.current().withDeadlineAfter(200, TimeUnit.MILLISECONDS, timer)) {
      assertFails(Kind.CANCELLED, () -> context.run(() -> contender.tryLock("/lock", Duration.ZERO)));
    }
    relay.heal();
    client.lock("/lock").close();
  }
}
