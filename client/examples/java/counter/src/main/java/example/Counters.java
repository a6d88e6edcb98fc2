package example;

import java.nio.charset.StandardCharsets;
import java.util.HashMap;
import java.util.Map;
import java.util.OptionalLong;
import java.util.concurrent.ConcurrentHashMap;
import quorate.client.Quorate;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.Shard;
import quorate.client.ShardListener;

/** Stores counters, and caches their values. That is correct only because no other instance can write a held shard. */
final class Counters implements ShardListener {
  static final String PATH = "/counters";

  private final Quorate client;
  /** A request locks its shard's cache until its write is stored. */
  private final Map<Shard, Map<String, Long>> caches = new ConcurrentHashMap<>();

  Counters(Quorate client) {
    this.client = client;
    client.ensurePath(PATH);
  }

  @Override
  public void load(Shard shard) {
    caches.put(shard, new HashMap<>());
  }

  @Override
  public void unload(Shard shard) {
    // Wait for the request in progress. The guard rejects any write after the release.
    synchronized (caches.get(shard)) {
      caches.remove(shard);
    }
  }

  /** Returns the new value, or nothing if the shard has moved and the counter is unchanged. */
  OptionalLong add(Shard shard, String key, long step) {
    var cache = caches.get(shard);
    if (cache == null) {
      return OptionalLong.empty();
    }
    synchronized (cache) {
      // If this request fails, the next one reads what was stored.
      Long cached = cache.remove(key);
      String path = PATH + "/" + key;
      long before = cached == null ? read(path) : cached;
      byte[] data = Long.toString(before + step).getBytes(StandardCharsets.UTF_8);
      var transaction = client.transaction().guard(shard);
      try {
        (before == 0 ? transaction.create(path, data) : transaction.set(path, data)).commit();
      } catch (QuorateException error) {
        if (error.kind() == Kind.GUARD_FAILED) {
          return OptionalLong.empty();
        }
        throw error;
      }
      cache.put(key, before + step);
      return OptionalLong.of(before + step);
    }
  }

  /** Returns the sum of all instances' counters. */
  long total() {
    var counters = client.tree(PATH).stream().filter(node -> !node.path().equals(PATH));
    return counters.mapToLong(node -> Long.parseLong(node.data().toStringUtf8())).sum();
  }

  private long read(String path) {
    return client.exists(path).isEmpty() ? 0 : Long.parseLong(client.get(path).getData().toStringUtf8());
  }
}
