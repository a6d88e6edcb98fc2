import java.util.concurrent.CompletableFuture;
import java.util.concurrent.CompletionStage;
import org.apache.curator.framework.CuratorFramework;
import org.apache.curator.framework.CuratorFrameworkFactory;
import org.apache.curator.framework.api.BackgroundCallback;
import org.apache.curator.framework.recipes.locks.InterProcessMutex;
import org.apache.curator.retry.ExponentialBackoffRetry;
import org.apache.zookeeper.CreateMode;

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

  @Override
  public CompletionStage<?> setAsync(String path) throws Exception {
    var done = new CompletableFuture<Void>();
    client.setData().inBackground(completing(done)).forPath(path, VALUE);
    return done;
  }

  @Override
  public CompletionStage<?> getAsync(String path) throws Exception {
    var done = new CompletableFuture<Void>();
    client.sync().forPath(path);
    client.getData().inBackground(completing(done)).forPath(path);
    return done;
  }

  @Override
  public void lock(String path) throws Exception {
    var mutex = new InterProcessMutex(client, path);
    mutex.acquire();
    mutex.release();
  }

  @Override
  public void hold(String path) throws Exception {
    new InterProcessMutex(client, path).acquire();
  }

  @Override
  public void register(String id) throws Exception {
    client.create().withMode(CreateMode.EPHEMERAL).forPath("/" + id, VALUE);
  }

  private static BackgroundCallback completing(CompletableFuture<Void> done) {
    return (client, event) -> {
      if (event.getResultCode() == 0) {
        done.complete(null);
      } else {
        done.completeExceptionally(new IllegalStateException(event.toString()));
      }
    };
  }
}
