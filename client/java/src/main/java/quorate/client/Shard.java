package quorate.client;

import java.util.concurrent.CompletableFuture;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.routing.Xxh64;
import quorate.client.v1.Guard;
import quorate.client.v1.LockHeld;
import quorate.client.v1.ShardGrant;

/** One grant of one shard. A shard that returns to this instance is a new object with a greater token. */
public final class Shard extends Holding {
  final ShardGrant grant;
  /** Completes when the shard must move, or is lost. */
  final CompletableFuture<Void> stopping = ended.copy();
  volatile boolean isLoaded;
  /** Completes when the shard may get its next holder. */
  final CompletableFuture<Void> released = new CompletableFuture<>();
  private final String path;

  Shard(ServiceName service, ShardGrant grant) {
    this.grant = grant.toBuilder().clearRevoked().build();
    path = service.shardPath(grant.getShard());
  }

  /** Returns the number of a key's shard, in a service with {@code count} shards. */
  public static int of(String key, int count) {
    return Xxh64.shardOf(key, count);
  }

  /** Returns the shard's number, from 0. */
  public int number() {
    return grant.getShard();
  }

  @Override
  public long token() {
    return grant.getToken();
  }

  @Override
  Guard guard() {
    return Guard.newBuilder().setLock(LockHeld.newBuilder().setPath(path).setToken(token())).build();
  }

  boolean isServing() {
    return isLoaded && !stopping.isDone() && isValid();
  }
}
