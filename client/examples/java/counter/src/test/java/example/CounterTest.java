package example;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.io.IOException;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.extension.RegisterExtension;
import quorate.client.Quorate;
import quorate.client.QuorateExtension;

@Timeout(120)
class CounterTest {
  @RegisterExtension
  final QuorateExtension quorate = new QuorateExtension();

  private Quorate client;
  private CounterInstance instance;
  private CounterClient counters;

  @BeforeEach
  void start() throws IOException {
    client = quorate.connect();
    instance = new CounterInstance(client, "first");
    counters = new CounterClient(quorate.connect());
  }

  @AfterEach
  void stop() {
    counters.close();
    instance.close();
  }

  @Test
  void aDeployLosesNoIncrement() throws IOException {
    assertEquals(1, counters.increment("visits"));
    var replaced = instance;
    instance = new CounterInstance(quorate.connect(), "second");
    var stopped = CompletableFuture.runAsync(replaced::close);
    long expected = 2;
    while (!stopped.isDone()) {
      assertEquals(expected++, counters.increment("visits"));
    }
    stopped.join();
    assertEquals(expected, counters.increment("visits"));
  }

  @Test
  void anExpiredInstanceResumesAllItsWork() throws InterruptedException {
    assertEquals(1, counters.increment("visits"));
    quorate.expire(client);
    assertEquals(2, counters.increment("visits"));
    await(() -> client.exists("/counter-total").isPresent());
    await(() -> client.get("/counter-total").getData().toStringUtf8().equals("2"));
    await(() -> client.instances("counter").get(0).hasLoad());
    client.putConfig("counter.step", "10".getBytes());
    await(() -> counters.increment("visits") + 10 == counters.increment("visits"));
  }

  private static void await(BooleanSupplier condition) throws InterruptedException {
    while (!condition.getAsBoolean()) {
      Thread.sleep(50);
    }
  }
}
