package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.WatchEvent;

class EphemeralTest extends ClusterFixture {
  @Test
  void aNewNodeHasTheLatestValue() throws Exception {
    var kept = client.keepEphemeral("/node", "a".getBytes());
    kept.set("b".getBytes());
    assertEquals("b", client.get("/node").getData().toStringUtf8());
    assertFails(Kind.TOO_LARGE, () -> kept.set(new byte[2 << 20]));
    client.delete("/node", 1);
    eventually(() -> client.exists("/node").isPresent());
    assertEquals("b", client.get("/node").getData().toStringUtf8());
  }

  @Test
  void aValueThatIsSetDuringACreationIsNotLost() throws Exception {
    var kept = connect(relayed()).keepEphemeral("/node", "a".getBytes());
    client.transaction().delete("/node").create("/node", EMPTY).commit();
    eventually(() -> kept.fault().isPresent());
    relay.holdResponses();
    client.delete("/node", 0);
    // Unless its rejection is held back, the next attempt now creates the node with the old value.
    var created = new CompletableFuture<WatchEvent>();
    client.watch("/node", client.sync(), created::complete);
    Waits.await(Waits.after(Duration.ofSeconds(1)), created);
    kept.set("b".getBytes());
    relay.heal();
    eventually(() -> kept.current().isPresent() && client.get("/node").getData().toStringUtf8().equals("b"));
  }

  @Test
  void onlyACrashedPredecessorIsWaitedOut() throws Exception {
    connect(relayed().ttl(SHORT_TTL)).ephemeral("/node", EMPTY);
    relay.cut();
    assertTrue(client.keepEphemeral("/node", EMPTY).current().isPresent());
    assertFails(Kind.NODE_EXISTS, () -> client.keepEphemeral("/node", EMPTY));
    assertFails(Kind.NODE_EXISTS, () -> connect(settings(MEMBER).ttl(SHORT_TTL)).keepEphemeral("/node", EMPTY));
  }

  @Test
  void aCallThatTimedOutCanBeRepeated() throws Exception {
    var owner = connect(relayed().timeout(Duration.ofSeconds(3)));
    relay.holdResponses();
    assertFails(Kind.UNAVAILABLE, () -> owner.ephemeral("/node", EMPTY));
    relay.heal();
    assertEquals(owner.ephemeral("/node", EMPTY).token(), client.get("/node").getStat().getCzxid());
  }
}
