package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.List;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.Acl;
import quorate.client.v1.AclEntry;

/** A team's budget pays for its locks, registrations and watches, and for nothing that the library adds. */
class BudgetTest extends ClusterFixture {
  private static final String ADMIN = "--endpoints=unix:" + System.getenv("ADMIN_SOCKET");

  private QuorateBuilder team(String limit) throws Exception {
    quorate(ADMIN, "team", "create", name, "token:" + name, limit);
    String token = quorate(ADMIN, "token", "create", name, "--ttl=1h");
    var settings = Quorate.builder(MEMBER + "/apps/" + name).namespace(name).auth(token);
    return settings.timeout(Duration.ofSeconds(60)).ttl(Duration.ofSeconds(40));
  }

  @Test
  void aClientThatHoldsNothingLeavesTheLastSessionToOthers() throws Exception {
    var team = team("--sessions=1");
    var reader = connect(team);
    var cache = reader.cache("/a");
    var registration = connect(team).register("web", instance("a", 1));

    assertEquals(5000, reader.put("/a/b", new byte[5000]).getDataLength());
    assertEquals(1, reader.transaction().set("/a", EMPTY).commit().getResults(0).getDataSet().getVersion());
    assertEquals(1, reader.setAcl("/a", reader.acl("/a").getAcl(), 0).getAversion());
    assertEquals(List.of("b"), reader.children("/a"));
    assertFails(Kind.BAD_VERSION, () -> reader.delete("/a/b", 7));
    eventually(() -> cache.get("/a/b").filter(node -> node.data().size() == 5000).isPresent());
    long missingAt = assertFails(Kind.NO_NODE, () -> reader.get("/missing")).zxid().orElseThrow();
    assertTrue(missingAt >= reader.get("/a").getStat().getMzxid());

    var lock = background(() -> reader.lock("/lock"));
    eventually(() -> reader.fault().filter(error -> error.kind() == Kind.OVERLOADED).isPresent());
    registration.close();
    lock.get().close();
    assertTrue(connect(team).lock("/lock").isValid());
    assertEquals(2, reader.deleteRecursive("/a"));
    eventually(() -> cache.nodes().isEmpty());
  }

  @Test
  void locksAndShardsNeedNoFreeWatch() throws Exception {
    var user = connect(team("--watches=3"));
    var registration = user.register("web", instance("a", 1), 2, new ShardListener() {});
    eventually(() -> registration.shards().size() == 2);
    var shard = registration.shards().get(0);
    var lock = user.lock("/lock");
    user.watch("/", user.sync(), event -> {});
    quorate(ADMIN, "team", "set", name, "--watches=1");
    // Only a heartbeat that was sent after this moment can promise so much.
    Deadline promised = Waits.after(Duration.ofSeconds(31));
    assertFails(Kind.QUOTA_EXCEEDED, () -> user.watch("/other", user.sync(), event -> {}));

    var waiter = background(() -> user.lock("/lock"));
    eventually(() -> user.children("/lock").size() == 2);
    lock.close();
    assertTrue(waiter.get().isValid());
    eventually(() -> shard.isValid() && promised.isBefore(Waits.after(shard.remaining())));
  }

  @Test
  void throttledWritesTakeEffectOnce() throws Exception {
    var user = connect(team("--writes=20"));
    user.create("/a", EMPTY);
    var writes = IntStream.range(0, 50).mapToObj(index -> user.setAsync("/a", EMPTY, Quorate.ANY_VERSION)).toList();
    assertEquals(50, writes.stream().map(write -> write.join().getVersion()).distinct().count());
    assertEquals(50, user.get("/a").getStat().getVersion());
  }

  @Test
  void aLockIsReleasedWithoutTheRightToDelete() {
    var lock = client.lock("/lock");
    var readAndCreate = AclEntry.newBuilder().setScheme("world").setId("anyone").setPermissions(5);
    client.setAcl("/lock", Acl.newBuilder().addEntries(readAndCreate).build(), 0);
    lock.close();
    assertTrue(client.lock("/lock").token() > lock.token());
  }
}
