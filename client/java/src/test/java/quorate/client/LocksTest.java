package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Context;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicReference;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;

class LocksTest extends ClusterFixture {
  @Test
  void threadsOfOneClientExcludeEachOther() {
    var tokens = new CopyOnWriteArrayList<Long>();
    var threads = IntStream.range(0, 12).mapToObj(index -> background(() -> {
      try (var lock = client.lock("/lock")) {
        tokens.add(lock.token());
        int version = client.get("/").getStat().getVersion();
        return client.transaction().guardLock("/lock", lock.token()).check("/", version).set("/", EMPTY).commit();
      }
    }));
    threads.toList().forEach(CompletableFuture::join);
    assertEquals(tokens.stream().sorted().distinct().toList(), tokens);
  }

  @Test
  void aFailedAttemptLeavesTheQueue() {
    assertTrue(client.tryLock("/lock", Duration.ZERO).isPresent());
    assertTrue(client.tryLock("/lock", Duration.ZERO).isEmpty());
    assertTrue(client.tryLock("/lock", Duration.ofMillis(200)).isEmpty());
    assertEquals(1, client.children("/lock").size());
  }

  @Test
  void anInterruptBeforeTheResponseLeaksNoLease() throws Exception {
    client.ensurePath("/lock");
    var other = connect(relayed());
    var witness = other.lock("/other");
    relay.holdResponses();
    var thread = new CompletableFuture<Thread>();
    var waiter = background(() -> {
      thread.complete(Thread.currentThread());
      return other.lock("/lock");
    });
    eventually(() -> client.children("/lock").size() == 1);
    thread.get().interrupt();
    assertFails(Kind.CANCELLED, waiter);
    relay.heal();
    eventually(() -> client.children("/lock").isEmpty());
    // The session has lasted, so its end is not what freed the lock.
    other.transaction().guardLock("/other", witness.token()).commit();
  }

  @Test
  void aCancelledContextEndsTheWait() throws Exception {
    client.lock("/lock");
    var context = Context.current().withCancellation();
    var waiter = CompletableFuture.runAsync(context.wrap((Runnable) () -> client.lock("/lock")), Threads.BLOCKING);
    eventually(() -> client.children("/lock").size() == 2);
    context.close();
    assertFails(Kind.CANCELLED, waiter);
    eventually(() -> client.children("/lock").size() == 1);
  }

  @Test
  void aHolderThatIsCutOffStopsBeforeTheNextStarts() throws Exception {
    var first = connect(relayed().ttl(SHORT_TTL)).lock("/lock");
    relay.cut();
    var second = client.lock("/lock");
    assertFalse(first.isValid());
    first.lost().get();
    assertFails(Kind.GUARD_FAILED, client.transaction().guard(first)::commit);
    client.transaction().guard(second).commit();
  }

  @Test
  void deletingALockEndsItsHolderAndWaitersAndRequeuesItsCandidate() throws Exception {
    var holder = client.lock("/lock");
    var writer = background(() -> client.lock("/lock"));
    var reader = background(() -> client.readLock("/lock"));
    var candidate = background(() -> client.campaign("/lock", EMPTY));
    eventually(() -> client.children("/lock").size() == 4);
    quorate("delete", "--recursive", "/" + name + "/lock");
    holder.lost().get();
    assertFails(Kind.GUARD_FAILED, writer);
    assertFails(Kind.GUARD_FAILED, reader);
    assertTrue(candidate.get().isValid());
  }

  @Test
  void readersShareALockAndExcludeWriters() throws Exception {
    var first = client.readLock("/lock");
    var second = client.tryReadLock("/lock", Duration.ZERO).orElseThrow();
    client.transaction().guard(first).guard(second).commit();
    var writer = background(() -> client.lock("/lock"));
    eventually(() -> client.children("/lock").size() == 3);
    assertTrue(client.tryReadLock("/lock", Duration.ZERO).isEmpty());
    first.close();
    second.close();
    assertTrue(writer.get().isValid());
    assertFails(Kind.GUARD_FAILED, client.transaction().guard(second)::commit);
  }

  @Test
  void aSemaphoreKeepsItsLimitAndRejectsAnother() throws Exception {
    client.acquirePermit("/pool", 2);
    var second = client.tryAcquirePermit("/pool", 2, Duration.ZERO).orElseThrow();
    client.transaction().guard(second).commit();
    assertTrue(client.tryAcquirePermit("/pool", 2, Duration.ZERO).isEmpty());
    assertFails(Kind.BAD_ARGUMENTS, () -> client.acquirePermit("/pool", 3));
    assertFails(Kind.BAD_ARGUMENTS, () -> client.acquirePermit("/other", 0));
    var third = background(() -> client.acquirePermit("/pool", 2));
    eventually(() -> client.children("/pool").size() == 3);
    second.close();
    assertTrue(third.get().isValid());
  }

  @Test
  void observersSeeTheLeadersValue() throws Exception {
    var seen = new AtomicReference<String>();
    client.watchLeader("/leader", leader -> seen.set(leader.map(each -> each.getData().toStringUtf8()).orElse("none")));
    var leadership = client.campaign("/leader", "a".getBytes());
    eventually(() -> "a".equals(seen.get()));
    leadership.proclaim("b".getBytes());
    eventually(() -> "b".equals(seen.get()));
    assertEquals(leadership.token(), client.leader("/leader").orElseThrow().getToken());
    leadership.close();
    assertTrue(client.leader("/leader").isEmpty());
    assertFails(Kind.GUARD_FAILED, () -> leadership.proclaim(EMPTY));
  }

  @Test
  void aLostEphemeralNodeLeavesItsSuccessorAlone() throws Exception {
    var first = client.ephemeral("/node", EMPTY);
    assertFails(Kind.NODE_EXISTS, () -> client.ephemeral("/node", EMPTY));
    client.delete("/node", 0);
    var second = client.ephemeral("/node", EMPTY);
    first.lost().get();
    first.close();
    client.transaction().guard(second).commit();
    assertFails(Kind.GUARD_FAILED, client.transaction().guard(first)::commit);
  }

  @Test
  void closingTheClientReleasesEverything() throws Exception {
    var other = connect(settings(MEMBER));
    var node = other.ephemeralSequential("/node-", EMPTY);
    assertEquals("/node-0000000000", node.path());
    client.lock("/lock");
    var waiter = background(() -> other.lock("/lock"));
    eventually(() -> client.children("/lock").size() == 2);
    other.close();
    assertFalse(node.isValid());
    assertFails(Kind.CANCELLED, waiter);
    assertEquals(List.of("lock"), client.children("/"));
    assertEquals(1, client.children("/lock").size());
  }
}
