package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.grpc.Channel;
import io.grpc.Grpc;
import io.grpc.InsecureChannelCredentials;
import java.time.Duration;
import java.util.concurrent.Semaphore;
import java.util.function.IntConsumer;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import quorate.client.internal.concurrent.Waits;

/** Prints CPU times. It runs only on request: {@code MAVEN_OPTS=-server client/java/test.sh -Dtest=CostBenchmark}. */
@Timeout(600)
public class CostBenchmark extends RoutingFixture {
  /** The channels take turns, so that other load affects both alike. The CPU time includes the server's. */
  @Test
  void aCallBesideGrpcsRoundRobin() throws Exception {
    var instance = serve("a");
    client.register("web", instance);
    String address = "127.0.0.1:" + instance.getPortsOrThrow("main");
    var plain = Grpc.newChannelBuilder(address, InsecureChannelCredentials.create());
    Channel theirs = build(plain.defaultLoadBalancingPolicy("round_robin"));
    Channel ours = channel(client);
    // The first rounds warm the JVM.
    for (int round = 0; round < 5; round++) {
      double ourMicros = 0;
      double theirMicros = 0;
      for (int turn = 0; turn < 40; turn++) {
        ourMicros += microsEach(400, number -> assertEquals("a", call(ours)));
        theirMicros += microsEach(400, number -> assertEquals("a", call(theirs)));
      }
      System.out.printf("cost of a call: %.2f times that through round robin%n", ourMicros / theirMicros);
    }
  }

  /** The CPU time includes that of the write. */
  @Test
  void aChangeInACache() {
    byte[] value = new byte[100];
    var reader = connect(settings(MEMBER));
    var changes = new Semaphore(0);
    int[] sizes = {100, 100_000};
    for (int nodes : sizes) {
      String root = "/" + nodes;
      client.create(root, EMPTY);
      var creations = IntStream.range(0, nodes).mapToObj(each -> client.createAsync(root + "/" + each, value));
      Waits.all(creations.toList()).join();
      assertEquals(nodes, reader.cache(root, (path, node) -> changes.release()).children(root).size());
    }
    changes.drainPermits();
    for (int round = 0; round < 6; round++) {
      int nodes = sizes[round % sizes.length];
      long before = reader.calls.connection.receivedBytes();
      double micros = microsEach(1000, number -> {
        client.set("/" + nodes + "/" + number % nodes, value, Quorate.ANY_VERSION);
        changes.acquireUninterruptibly();
      });
      long bytes = (reader.calls.connection.receivedBytes() - before) / 1000;
      System.out.printf("cost of a change among %d nodes: %.0f us, %d bytes%n", nodes, micros, bytes);
    }
  }

  public static double microsEach(int count, IntConsumer work) {
    Duration before = processorTime();
    IntStream.range(0, count).forEach(work);
    return processorTime().minus(before).toNanos() / 1000.0 / count;
  }

  private static Duration processorTime() {
    return ProcessHandle.current().info().totalCpuDuration().orElseThrow();
  }
}
