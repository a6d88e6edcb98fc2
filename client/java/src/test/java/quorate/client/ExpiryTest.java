package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static quorate.client.ClusterFixture.EMPTY;
import static quorate.client.ClusterFixture.eventually;
import static quorate.client.ClusterFixture.instance;

import java.io.IOException;
import java.nio.file.Path;
import java.util.List;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.LinkedBlockingQueue;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import org.junit.jupiter.api.io.TempDir;
import quorate.client.v1.EventKind;

/** Expires a client with the extension that applications use for that. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
class ExpiryTest {
  @RegisterExtension static final QuorateExtension QUORATE = new QuorateExtension();

  @Test
  void theClientOutlivesItsSession() throws Exception {
    var client = QUORATE.connect();
    var lock = client.lock("/lock");
    var waiter = ClusterFixture.background(() -> client.lock("/lock"));
    var events = new LinkedBlockingQueue<EventKind>();
    client.watch("/kept", client.sync(), event -> events.add(event.getKind()));
    var kept = client.keepEphemeral("/kept", EMPTY);
    var registration = client.register("web", instance("a", 1), 1, new ShardListener() {});
    eventually(() -> registration.shards().size() == 1 && client.children("/lock").size() == 2);
    Shard shard = registration.shards().get(0);

    QUORATE.expire(client);
    assertFalse(lock.isValid() || shard.isValid());
    assertTrue(waiter.get().isValid());
    var created = EventKind.EVENT_KIND_NODE_CREATED;
    var deleted = EventKind.EVENT_KIND_NODE_DELETED;
    assertEquals(List.of(created, deleted, created), List.of(events.take(), events.take(), events.take()));
    eventually(() -> registration.shards().size() == 1 && kept.current().isPresent());
    kept.close();
    assertEquals(deleted, events.take());
  }

  @Test
  void aLeaderStopsItsJobAndCampaignsAgain() throws Exception {
    var client = QUORATE.connect();
    var steps = new LinkedBlockingQueue<String>();
    var candidate = client.lead("/leader", EMPTY, leadership -> {
      steps.add("started");
      try {
        new CountDownLatch(1).await();
      } finally {
        steps.add("stopped");
      }
    });
    assertEquals("started", steps.take());
    QUORATE.expire(client);
    assertEquals(List.of("stopped", "started"), List.of(steps.take(), steps.take()));
    assertTrue(candidate.isLeader());
    candidate.close();
    assertEquals("stopped", steps.take());
    eventually(() -> client.leader("/leader").isEmpty());
  }

  @Test
  void aMissingProgramIsExplained(@TempDir Path directory) {
    var extension = new QuorateExtension(directory.resolve("quorated"));
    assertTrue(assertThrows(IOException.class, () -> extension.beforeAll(null)).getMessage().contains("QUORATED"));
  }
}
