package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionException;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.function.Consumer;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import quorate.client.internal.concurrent.Threads;
import quorate.client.v1.EventValue;
import quorate.client.v1.ShardPlacement;

/** What is held stays held, and a holder learns of its end first. */
class HoldingTest extends ClusterFixture {
  @Test
  void allQueriesAgreeAndPollingTakesNoMemory() {
    var lock = client.lock("/lock");
    var polled = lock.lost();
    assertTrue(Stream.generate(lock::lost).limit(10_000).distinct().count() < 100);
    lock.lost().cancel(true);
    assertThrows(CompletionException.class, lock.lost().orTimeout(1, TimeUnit.MILLISECONDS)::join);
    assertFalse(polled.isDone());
    lock.close();
    assertTrue(lock.lost().isDone() && polled.isDone() && lock.remaining().isZero());
  }

  @Test
  void futureCanBeCancelledAfterAnEarlierQuery() {
    try (var lock = client.lock("/lock")) {
      var earlier = lock.lost();
      var own = lock.lost();
      var callback = own.thenRun(() -> {});
      assertTrue(own.cancel(false) && callback.isCompletedExceptionally());
      assertFalse(earlier.isDone());
    }
  }

  @Test
  void closingTellsTheHolderBeforeItReleases() throws Exception {
    var holder = connect(settings(MEMBER));
    var lock = holder.lock("/lock");
    var lastWrites = lock.lost().thenRun(() -> {
      IntStream.range(0, 3).forEach(index -> client.transaction().guard(lock).set("/", EMPTY).commit());
    });
    holder.close();
    lastWrites.get();
    assertEquals(List.of(), client.children("/lock"));
  }

  @Test
  void listenersCanCloseTheirClient() throws Exception {
    // A close that waited for its own caller would outlast the test.
    var watcher = connect(settings(MEMBER).timeout(Duration.ofMinutes(4)));
    watcher.ephemeral("/node", EMPTY);
    var watch = watcher.watch("/", watcher.sync(), event -> watcher.close());
    client.set("/", EMPTY, 0);
    watch.ended().get();
    assertEquals(List.of(), client.children("/"));

    var server = connect(settings(MEMBER).timeout(Duration.ofMinutes(4)));
    var closed = new CompletableFuture<Void>();
    server.register("web", instance("a", 1), 1, new ShardListener() {
      @Override
      public void load(Shard shard) {
        server.close();
        closed.complete(null);
      }
    }).ended().get();
    closed.get();
  }

  @Test
  void aListenerThatHangsCostsOnlyItsShard() throws Exception {
    var hung = new CompletableFuture<Shard>();
    var testOver = new CompletableFuture<Void>();
    var even = ShardPlacement.SHARD_PLACEMENT_EVEN;
    var first = client.register("web", instance("a", 1), 8, even, new ShardListener() {
      @Override
      public void unload(Shard shard) {
        if (hung.complete(shard)) {
          testOver.join();
        }
      }
    });
    resources.add(() -> testOver.complete(null));
    eventually(() -> first.shards().size() == 8);
    var before = first.shards();
    var second = client.register("web", instance("b", 2), 8, even, new ShardListener() {});
    eventually(() -> second.shards().size() >= 4);
    assertFalse(hung.get().isValid());
    assertEquals(4, before.stream().filter(Shard::isValid).count());
  }

  @Test
  @Timeout(value = 300, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
  void handlesTakeNoThreadsAndSurviveAReconnect() throws Exception {
    var holder = connect(relayed());
    int threadsBefore = Thread.getAllStackTraces().size();
    var events = new CountDownLatch(5000);
    var watches = new ConcurrentLinkedQueue<Watch>();
    var locks = new ConcurrentLinkedQueue<Lock>();
    inParallel(200, index -> locks.add(holder.lock("/locks/" + index)));
    // Each replay decodes the change log's last 16 KiB, which is slow in a debug build if they hold many small changes.
    inParallel(20, index -> client.set("/", new byte[1024], Quorate.ANY_VERSION));
    long zxid = client.sync();
    inParallel(5000, index -> watches.add(holder.watch("/flag", zxid, event -> events.countDown())));
    relay.cut();
    eventually(() -> watches.stream().allMatch(watch -> watch.fault().isPresent()));
    client.create("/flag", EMPTY);
    relay.heal();
    events.await();
    eventually(() -> watches.stream().allMatch(watch -> watch.fault().isEmpty()));
    assertEquals(200, locks.stream().filter(Lock::isValid).count());
    assertTrue(Thread.getAllStackTraces().size() - threadsBefore < locks.size());
  }

  @Test
  void blockedListenersStopNoOther() throws Exception {
    var entered = new CountDownLatch(40);
    var testOver = new CompletableFuture<Void>();
    resources.add(() -> testOver.complete(null));
    long zxid = client.sync();
    IntStream.range(0, 40).forEach(index -> client.watch("/", zxid, event -> {
      entered.countDown();
      testOver.join();
    }));
    client.set("/", EMPTY, 0);
    assertTrue(entered.await(1, TimeUnit.MINUTES));
  }

  @Test
  void aSlowFirstConnectionIsWaitedFor() throws Exception {
    // The relay in front delays the start of each connection for longer than a heartbeat may take.
    try (var front = new Relay(MEMBER, Duration.ofSeconds(2));
        var slow = settings(front.endpoint()).ttl(SHORT_TTL).connect()) {
      assertTrue(slow.exists("/").isPresent());
    }
  }

  @Test
  void anEventHasItsLargeValueOrSaysThatItIsMissing() throws Exception {
    long zxid = client.sync();
    client.set("/", new byte[5000], 0);
    client.set("/", new byte[6000], 1);
    var values = new LinkedBlockingQueue<EventValue>();
    client.watch("/", zxid, event -> values.add(event.getValue()));
    assertTrue(values.take().getNotKept());
    assertEquals(EventValue.newBuilder().setData(ByteString.copyFrom(new byte[6000])).build(), values.take());
  }

  @Test
  void aClosedInstanceCanRegisterAgain() {
    var instance = instance("a", 1).toBuilder().setGeneration(7).build();
    for (int round = 0; round < 3; round++) {
      try (var registration = client.register("web", instance, 2, new ShardListener() {})) {
        assertTrue(registration.isValid());
      }
    }
  }

  private static void inParallel(int count, Consumer<Integer> work) {
    var next = new AtomicInteger();
    Runnable worker = () -> Stream.generate(next::getAndIncrement).takeWhile(index -> index < count).forEach(work);
    Stream.generate(() -> CompletableFuture.runAsync(worker, Threads.BLOCKING)).limit(50).toList()
        .forEach(CompletableFuture::join);
  }
}
