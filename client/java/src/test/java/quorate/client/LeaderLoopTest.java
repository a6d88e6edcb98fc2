package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import org.junit.jupiter.api.Test;

/** A leader that is closed hands over only when its job has returned. */
class LeaderLoopTest extends ClusterFixture {
  private static final Duration TTL = Duration.ofSeconds(20);
  /** A close that waited this long for its own caller would outlast the test. */
  private static final Duration ENDLESS = Duration.ofMinutes(4);

  @Test
  void theNextLeaderWaitsForASlowCleanUp() throws Exception {
    var started = new CompletableFuture<Void>();
    var rival = new CompletableFuture<Optional<Lock>>();
    var candidate = connect(settings(MEMBER).ttl(TTL)).lead("/leader", EMPTY, leadership -> {
      started.complete(null);
      leadership.lost().join();
      // This takes twice the time that the holder of a plain lock gets.
      rival.complete(background(() -> client.tryLock("/leader", TTL.dividedBy(5))).join());
    });
    started.get();
    candidate.close();
    assertEquals(Optional.empty(), rival.get());
    assertTrue(client.lock("/leader").isValid());
  }

  @Test
  void aJobCanCloseItsCandidateAndItsClient() throws Exception {
    var leader = connect(settings(MEMBER).timeout(ENDLESS));
    var candidate = new CompletableFuture<LeaderLoop>();
    var contenders = new CompletableFuture<List<String>>();
    candidate.complete(leader.lead("/leader", EMPTY, leadership -> {
      candidate.join().close();
      leader.close();
      contenders.complete(background(() -> client.children("/leader")).join());
    }));
    assertEquals(1, contenders.get().size());
    eventually(() -> leader.state() == ConnectionState.CLOSED);
    assertEquals(List.of(), client.children("/leader"));
  }

  @Test
  void aJobCanResignBeforeItReturns() throws Exception {
    var successor = new CompletableFuture<Lock>();
    client.lead("/leader", EMPTY, leadership -> {
      leadership.close();
      successor.complete(background(() -> client.lock("/leader")).join());
    });
    assertTrue(successor.get().isValid());
  }
}
