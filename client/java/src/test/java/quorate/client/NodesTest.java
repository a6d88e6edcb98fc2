package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Stat;
import quorate.client.v1.WatchEvent;

class NodesTest extends ClusterFixture {
  @Test
  void pathsStayInsideTheChroot() {
    client.ensurePath("/a/b");
    assertEquals("/0000000001", client.create("/", EMPTY, CreateMode.CREATE_MODE_PERSISTENT_SEQUENTIAL));
    assertEquals("/c", client.transaction().create("/c", EMPTY).commit().getResults(0).getCreated().getPath());
    assertEquals(List.of("0000000001", "a", "c"), connect(Quorate.builder(MEMBER)).children("/" + name));
    assertFails(Kind.BAD_ARGUMENTS, () -> client.create("-sibling", EMPTY));
    assertFails(Kind.BAD_ARGUMENTS, () -> client.create("/..", EMPTY));
  }

  @Test
  void rejectionsHaveKinds() {
    client.ensurePath("/a/b");
    assertFails(Kind.NO_NODE, () -> client.children("/missing"));
    assertFails(Kind.NODE_EXISTS, () -> client.create("/a", EMPTY));
    assertFails(Kind.BAD_VERSION, () -> client.set("/a", EMPTY, 7));
    assertFails(Kind.NOT_EMPTY, () -> client.delete("/a", 0));
    assertFails(Kind.TOO_LARGE, () -> client.set("/a", new byte[2 << 20], 0));
    client.close();
    assertFails(Kind.CANCELLED, () -> client.get("/a"));
    assertFails(Kind.CANCELLED, () -> client.lock("/a"));
  }

  @Test
  void aFailedGuardUndoesTheTransaction() {
    Stat stat = client.set("/", EMPTY, 0);
    var transaction = client.transaction().guardCreated("/", stat.getCzxid()).guardModified("/", stat.getMzxid());
    transaction.check("/", 1).create("/a", EMPTY).guardAbsent("/a");
    assertEquals(OptionalInt.of(4), assertFails(Kind.GUARD_FAILED, transaction::commit).operation());
    assertTrue(client.exists("/a").isEmpty());
  }

  @Test
  void aWriteWhoseResponseIsLostTakesEffectOnce() throws Exception {
    var writer = connect(relayed());
    relay.holdResponses();
    var write = background(() -> writer.set("/", EMPTY, Quorate.ANY_VERSION));
    eventually(() -> client.get("/").getStat().getVersion() == 1);
    relay.cut();
    relay.heal();
    assertEquals(1, write.get().getVersion());
    assertEquals(1, client.get("/").getStat().getVersion());
  }

  @Test
  void onlyAWriteThatWasSentHasAnUnknownOutcome() throws Exception {
    var writer = connect(relayed().timeout(Duration.ofSeconds(3)));
    relay.holdResponses();
    var write = background(() -> writer.set("/", EMPTY, 0));
    eventually(() -> client.get("/").getStat().getVersion() == 1);
    relay.cut();
    assertFails(Kind.OUTCOME_UNKNOWN, write);
    assertFails(Kind.UNAVAILABLE, () -> writer.set("/", EMPTY, 1));
  }

  @Test
  void aWatchResumesAfterItsLastEvent() throws Exception {
    var paths = new LinkedBlockingQueue<String>();
    long zxid = client.transaction().create("/old", EMPTY).create("/older", EMPTY).commit().getZxid();
    var watch = connect(relayed()).watchTree("/", zxid, event -> paths.add(event.getPath()));
    client.create("/a", EMPTY);
    assertEquals("/a", paths.take());
    relay.cut();
    client.create("/b", EMPTY);
    eventually(() -> watch.fault().isPresent());
    relay.heal();
    assertEquals("/b", paths.take());
    watch.close();
    watch.ended().get();
  }

  @Test
  void aWatchReportsAGap() throws Exception {
    long zxid = client.sync();
    var watch = connect(relayed()).watch("/", zxid, event -> {});
    relay.cut();
    // The change log keeps 32 MiB.
    for (int batch = 0; batch < 66; batch++) {
      var transaction = client.transaction();
      IntStream.range(0, 500).forEach(index -> transaction.set("/", new byte[1024]));
      transaction.commit();
    }
    relay.heal();
    assertFails(Kind.WATCH_GAP, watch.ended());
    assertFails(Kind.WATCH_GAP, () -> client.watch("/", zxid, event -> {}));
  }

  @Test
  void aListenersFailureEndsItsWatch() {
    var watch = client.watch("/", client.sync(), event -> {
      throw new QuorateException(Kind.UNAVAILABLE, "the listener's own call failed");
    });
    client.set("/", EMPTY, 0);
    assertFails(Kind.UNAVAILABLE, watch.ended());
  }

  @Test
  void aWatchFromANegativeZxidStartsNow() throws Exception {
    client.set("/", EMPTY, 0);
    var event = new CompletableFuture<WatchEvent>();
    client.watch("/", -1, event::complete);
    client.set("/", EMPTY, 1);
    assertEquals(2, event.get(30, TimeUnit.SECONDS).getStat().getVersion());
  }
}
