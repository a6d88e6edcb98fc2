import java.util.concurrent.CountDownLatch;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.recipes.locks.InterProcessSemaphoreV2;
import org.apache.curator.framework.recipes.queue.QueueBuilder;
import org.apache.curator.framework.recipes.queue.QueueConsumer;
import org.apache.curator.framework.recipes.queue.QueueSerializer;
import org.apache.curator.framework.state.ConnectionState;
import org.apache.curator.retry.ExponentialBackoffRetry;

/** A Curator client, whose session lasts as long as the library's default TTL. */
final class CuratorTarget implements Target {
  private final CuratorFramework client;

  CuratorTarget(String endpoints) {
    client = CuratorFrameworkFactory.newClient(endpoints, 10_000, 10_000, new ExponentialBackoffRetry(1000, 3));
    client.start();
  }

  @Override
  public void create(String path) throws Exception {
    client.create().forPath(path, VALUE);
  }

  @Override
  public void set(String path, byte[] value) throws Exception {
    client.setData().forPath(path, value);
  }

  @Override
  public void get(String path) throws Exception {
    // Curator syncs in the background, so both requests share a round trip.
    client.sync().forPath(path);
    client.getData().forPath(path);
  }

  @Override
  public void takePermit(String path) throws Exception {
    new InterProcessSemaphoreV2(client, path, PERMITS).acquire().close();
  }

  @Override
  public void put(String queue) throws Exception {
    try (var items = QueueBuilder.builder(client, null, new Items(null), queue).putInBackground(false).buildQueue()) {
      items.start();
      items.put(VALUE);
    }
  }

  @Override
  public void consume(String queue, CountDownLatch left) throws Exception {
    var consumer = new Items(left);
    // With a lock path, an item stays until its consumer has returned.
    try (var items = QueueBuilder.builder(client, consumer, consumer, queue).lockPath(queue + "-locks").buildQueue()) {
      items.start();
      left.await();
    }
  }

  private record Items(CountDownLatch left) implements QueueConsumer<byte[]>, QueueSerializer<byte[]> {
    @Override
    public void consumeMessage(byte[] item) {
      left.countDown();
    }

    @Override
    public void stateChanged(CuratorFramework client, ConnectionState state) {}

    @Override
    public byte[] serialize(byte[] item) {
      return item;
    }

    @Override
    public byte[] deserialize(byte[] bytes) {
      return bytes;
    }
  }
}
