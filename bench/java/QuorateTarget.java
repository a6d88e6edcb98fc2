import java.util.concurrent.CompletionStage;
import quorate.client.Quorate;
import quorate.client.v1.Instance;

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
  public void set(String path) {
    client.set(path, VALUE, Quorate.ANY_VERSION);
  }

  @Override
  public void get(String path) {
    client.get(path);
  }

  @Override
  public CompletionStage<?> setAsync(String path) {
    return client.setAsync(path, VALUE, Quorate.ANY_VERSION);
  }

  @Override
  public CompletionStage<?> getAsync(String path) {
    return client.getAsync(path);
  }

  @Override
  public void lock(String path) {
    client.lock(path).close();
  }

  @Override
  public void hold(String path) {
    client.lock(path);
  }

  @Override
  public void register(String id) {
    client.register("idle", Instance.newBuilder().setId(id).setAddress("127.0.0.1").putPorts("main", 1).build());
  }
}
