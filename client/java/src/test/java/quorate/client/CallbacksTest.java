package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.Test;
import quorate.client.internal.concurrent.Waits;

/** The application cannot stall its client. The table of libraries has the cases that all languages share. */
class CallbacksTest extends ClusterFixture {
  @Test
  void theFirstValueIsReportedOnTheCallersThread() {
    var threads = new CopyOnWriteArrayList<Thread>();
    client.watchConfig(name, value -> threads.add(Thread.currentThread()));
    client.cache("/", (path, node) -> threads.add(Thread.currentThread()));
    assertEquals(Collections.nCopies(2, Thread.currentThread()), threads);
  }

  @Test
  void anErrorCostsOneCall() throws Exception {
    var calls = new AtomicInteger();
    Runnable failing = () -> {
      throw new AssertionError("the listener fails in call " + calls.incrementAndGet());
    };
    client.watch("/", client.sync(), event -> failing.run());
    var cache = client.cache("/", (path, node) -> failing.run());
    client.set("/", EMPTY, 0);
    client.set("/", EMPTY, 1);
    eventually(() -> calls.get() == 5);
    assertFalse(cache.isStale());
  }

  @Test
  void moreCallbacksThanThreadsCanWaitForFurtherCalls() throws Exception {
    var caller = connect(relayed());
    relay.holdResponses();
    var nested = Stream.generate(() -> caller.existsAsync("/").thenApply(stat -> caller.existsAsync("/").join()));
    var all = nested.limit(6000).toList();
    relay.heal();
    assertTrue(all.stream().allMatch(each -> each.join().isPresent()));
  }

  @Test
  void shortCallbacksShareAFewThreads() {
    var threads = ConcurrentHashMap.<Thread>newKeySet();
    Runnable query = () -> {
      threads.add(Thread.currentThread());
      Waits.await(Waits.after(Duration.ofMillis(20)));
    };
    // With a thread for each queued callback, a pool that all of them need would keep them all waiting.
    var pool = new Semaphore(10, true);
    var calls = Stream.generate(() -> client.existsAsync("/").thenRun(() -> {
      pool.acquireUninterruptibly();
      query.run();
      pool.release();
    }));
    calls.limit(1000).toList().forEach(CompletableFuture::join);
    assertTrue(threads.size() < 200, threads.size() + " threads");
  }

  @Test
  void aCacheShowsWholeTransactionsOfLargeValues() throws Exception {
    List.of("/pair/a", "/pair/b").forEach(client::ensurePath);
    var cache = connect(settings(MEMBER)).cache("/pair");
    var writes = background(() -> IntStream.rangeClosed(1, 200).mapToObj(index -> new byte[2000 + index])
        // The last change is outside the cache, so no event marks the end of the transaction.
        .map(value -> client.transaction().set("/pair/a", value).set("/pair/b", value).set("/", EMPTY).commit())
        .toList());
    while (!writes.isDone()) {
      var nodes = cache.nodes().values().stream().toList();
      assertEquals(nodes.get(1).data(), nodes.get(2).data());
    }
    eventually(() -> cache.children("/pair").stream().allMatch(node -> node.data().size() == 2200));
  }

  @Test
  void aJobCanExitTheProcess() throws Exception {
    String java = ProcessHandle.current().info().command().orElseThrow();
    String classes = System.getProperty("java.class.path");
    var process = new ProcessBuilder(java, "-cp", classes, Exiting.class.getName(), MEMBER + "/" + name).start();
    resources.add(process::destroyForcibly);
    assertEquals(7, process.waitFor());
    assertEquals(List.of(), client.children("/leader"));
  }

  static final class Exiting {
    public static void main(String[] endpoints) throws InterruptedException {
      // A hook that waited this long for the job would outlast the test.
      var client = Quorate.builder(endpoints).timeout(Duration.ofMinutes(4)).connect();
      Runtime.getRuntime().addShutdownHook(new Thread(client::close));
      client.lead("/leader", new byte[0], leadership -> System.exit(7));
      Thread.currentThread().join();
    }
  }
}
