import java.time.Duration;
import java.util.concurrent.CountDownLatch;
import quorate.client.Quorate;

/** A client of Quorate's Java library. */
final class QuorateTarget implements Target {
  private final Quorate client;

  QuorateTarget(String endpoints) {
    client = Quorate.builder(endpoints).connect();
  }

  @Override
  public void create(String path) {
    client.create(path, VALUE);
  }

  @Override
  public void set(String path, byte[] value) {
    client.set(path, value, Quorate.ANY_VERSION);
  }

  @Override
  public void get(String path) {
    client.get(path);
  }

  @Override
  public void takePermit(String path) {
    client.acquirePermit(path, PERMITS).close();
  }

  @Override
  public void put(String queue) {
    client.queue(queue).put(VALUE);
  }

  @Override
  public void consume(String queue, CountDownLatch left) {
    var items = client.queue(queue);
    for (var next = items.tryReceive(Duration.ZERO); next.isPresent(); next = items.tryReceive(Duration.ZERO)) {
      next.get().ack();
      left.countDown();
    }
  }
}
