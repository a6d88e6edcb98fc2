package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.CreateMode;
import quorate.client.v1.EventKind;
import quorate.client.v1.Health;
import quorate.client.v1.WatchEvent;

class RecipesTest extends ClusterFixture {
  @Test
  void aSubtreeIsWrittenReadAndDeleted() {
    client.createWithParents("/a/b/c", "1".getBytes());
    assertFails(Kind.NODE_EXISTS, () -> client.createWithParents("/a/b/c", EMPTY));
    assertEquals(0, client.put("/a/d/e", "2".getBytes()).getVersion());
    assertEquals(1, client.put("/a/d/e", "3".getBytes()).getVersion());
    var tree = client.tree("/a").stream().map(node -> node.path() + "=" + node.data().toStringUtf8());
    assertEquals(List.of("/a=", "/a/b=", "/a/b/c=1", "/a/d=", "/a/d/e=3"), tree.toList());
    assertEquals(5, client.deleteRecursive("/a"));
    assertFails(Kind.NO_NODE, () -> client.tree("/a"));
    assertFails(Kind.BAD_ARGUMENTS, () -> client.create("/a", EMPTY, CreateMode.CREATE_MODE_EPHEMERAL));
  }

  @Test
  void asynchronousCallsAreTypedAndBounded() throws Exception {
    assertEquals(3, client.createAsync("/a", new byte[3]).thenApply(client::get).get().getData().size());
    assertEquals(Optional.empty(), client.existsAsync("/b").get());
    assertFails(Kind.BAD_VERSION, client.deleteAsync("/a", 7));

    var writer = connect(relayed());
    relay.cut();
    eventually(() -> writer.state() == ConnectionState.RECONNECTING);
    var writes = IntStream.range(0, 140).mapToObj(index -> writer.setAsync("/a", new byte[1_000_000], 0)).toList();
    assertFails(Kind.OVERLOADED, writes.get(139));
    writes.forEach(write -> write.cancel(true));
    relay.heal();
    assertEquals(0, writer.get("/a").getStat().getVersion());
  }

  @Test
  void aMissingNodeCanBeWatchedFromItsRead() throws Exception {
    long zxid = assertFails(Kind.NO_NODE, () -> client.get("/a")).zxid().orElseThrow();
    client.create("/a", EMPTY);
    var event = new CompletableFuture<WatchEvent>();
    client.watch("/a", zxid, event::complete);
    assertEquals(EventKind.EVENT_KIND_NODE_CREATED, event.get().getKind());
  }

  @Test
  void aSlowListenerMissesNothing() throws Exception {
    var mayContinue = new CompletableFuture<Void>();
    var versions = new LinkedBlockingQueue<Integer>();
    var watch = client.watch("/", client.sync(), event -> {
      mayContinue.join();
      versions.add(event.getStat().getVersion());
    });
    setRoot(40, EMPTY);
    assertEquals(Kind.OVERLOADED, watch.fault().orElseThrow().kind());
    mayContinue.complete(null);
    for (int version = 1; version <= 20_000; version++) {
      assertEquals(version, versions.take());
    }
    eventually(() -> watch.fault().isEmpty());
    assertEquals(List.of(), List.copyOf(versions));
  }

  @Test
  void aCacheReportsOnlyDifferencesAfterAGap() throws Exception {
    List.of("/a/same/deep", "/a/same-x", "/a/changed", "/a/deleted").forEach(client::ensurePath);
    var changes = new CopyOnWriteArrayList<String>();
    var cache = connect(relayed()).cache("/a", (path, node) -> changes.add(path));
    assertEquals(6, changes.size());
    assertFalse(cache.isStale());
    changes.clear();
    relay.cut();
    eventually(cache::isStale);
    client.delete("/a/deleted", 0);
    client.set("/a/changed", new byte[5000], 0);
    // The change log keeps 32 MiB.
    setRoot(66, new byte[1024]);
    relay.heal();
    eventually(() -> !cache.isStale());
    assertEquals(List.of("/a/deleted", "/a/changed"), changes);
    assertEquals(Set.copyOf(client.tree("/a")), Set.copyOf(cache.nodes().values()));
    assertEquals(List.of("/a/changed", "/a/same", "/a/same-x"), cache.children("/a").stream().map(Node::path).toList());
  }

  @Test
  void configurationIsSharedWithTheCli() throws Exception {
    var seen = new LinkedBlockingQueue<String>();
    client.watchConfig(name, value -> seen.add(value.map(ConfigValue::text).orElse("unset")));
    assertEquals("unset", seen.poll());
    assertEquals(1, client.putConfig(name, "a".getBytes()));
    quorate("config", "put", name, "b".repeat(2000), "--revision=1");
    assertEquals(List.of("a", "b".repeat(2000)), List.of(seen.take(), seen.take()));
    var writers = IntStream.range(0, 33).mapToObj(index -> background(() -> client.putConfig(name, EMPTY))).toList();
    assertEquals(33, writers.stream().map(CompletableFuture::join).distinct().count());
    assertEquals(35, client.config(name).orElseThrow().revision());
    assertEquals(32, connect(Quorate.builder(MEMBER)).children("/quorate/config/" + name).size());
    assertFails(Kind.BAD_ARGUMENTS, () -> client.config("a/b"));
    assertFails(Kind.BAD_VERSION, () -> client.putConfigIf(name, EMPTY, 34));
    assertEquals(36, client.putConfigIf(name, "c".getBytes(), 35));
    assertFails(Kind.NO_NODE, () -> client.rollBackConfig(name, 4));
    assertEquals(37, client.rollBackConfig(name, 36));
    assertEquals(6, client.configHistory(name).get(0).value().revision());
    assertEquals("c", client.configHistory(name).get(31).value().text());
    client.deleteConfig(name);
    assertFails(Kind.NO_NODE, () -> client.deleteConfig(name));
    assertEquals(List.of(), client.configHistory(name));
    assertEquals(1, client.putConfigIf(name, EMPTY, 0));
  }

  @Test
  void anItemReturnsUntilItIsAcknowledged() throws Exception {
    var jobs = client.queue("/a/jobs");
    assertEquals(Optional.empty(), jobs.tryReceive(Duration.ZERO));
    jobs.put("one".getBytes());
    jobs.put("two".getBytes());
    var lost = connect(relayed().ttl(SHORT_TTL)).queue("/a/jobs").receive();
    assertEquals(List.of("one", 1), List.of(lost.data().toStringUtf8(), lost.attempt()));
    assertEquals("two", jobs.receive().data().toStringUtf8());
    relay.cut();
    var released = jobs.receive();
    assertFalse(lost.isValid());
    assertFails(Kind.GUARD_FAILED, client.transaction().ack(lost)::commit);
    released.release();
    var last = jobs.tryReceive(Duration.ZERO).orElseThrow();
    assertEquals(List.of("one", 3), List.of(last.data().toStringUtf8(), last.attempt()));
    assertFails(Kind.NO_NODE, client.transaction().ack(last).delete("/missing")::commit);
    assertTrue(last.isValid());
    client.transaction().ack(last).create("/done", EMPTY).commit();
    assertFalse(last.isValid());
    assertEquals(List.of("item-0000000001"), client.children("/a/jobs"));
  }

  @Test
  void anInstanceReportsAndDrains() throws Exception {
    var first = client.register("web", instance("a", 1), 8, new ShardListener() {});
    var second = client.register("web", instance("b", 2), 8, new ShardListener() {});
    first.reportLoad(700);
    first.reportHealth(Health.HEALTH_WARNING, "slow disk");
    eventually(() -> client.instances("web").get(0).getReason().equals("slow disk"));
    eventually(() -> client.instances("web").get(0).getLoad() == 700);
    assertFalse(first.drained().isDone());
    first.drain(Duration.ofMinutes(5));
    first.drained().get();
    assertEquals(List.of(), first.shards());
    eventually(() -> second.shards().size() == 8);
  }

  @Test
  void theConnectionIsObservable() throws Exception {
    var methods = new CopyOnWriteArrayList<String>();
    var observed = connect(relayed().intercept(new ClientInterceptor() {
      @Override
      public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
        methods.add(method.getFullMethodName());
        return next.newCall(method, options);
      }
    }));
    assertTrue(methods.contains("quorate.v1.Session/Open"));
    var states = new LinkedBlockingQueue<ConnectionState>();
    observed.watchState(states::add);
    assertEquals(ConnectionState.CONNECTED, states.take());
    relay.cut();
    assertEquals(ConnectionState.RECONNECTING, states.take());
    eventually(() -> observed.fault().orElseThrow().getMessage().contains(relay.endpoint()));
    relay.heal();
    assertEquals(ConnectionState.CONNECTED, states.take());
    observed.close();
    assertEquals(ConnectionState.CLOSED, observed.state());
  }

  private void setRoot(int batches, byte[] value) {
    var transaction = client.transaction();
    IntStream.range(0, 500).forEach(index -> transaction.set("/", value));
    IntStream.range(0, batches).forEach(batch -> transaction.commit());
  }
}
