import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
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
  public void set(String path) throws Exception {
    client.setData().forPath(path, VALUE);
  }

  @Override
  public void get(String path) throws Exception {
    // Curator syncs in the background, so both requests share a round trip.
    client.sync().forPath(path);
    client.getData().forPath(path);
  }
}
