package quorate.client;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Comparator;
import java.util.HashMap;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import quorate.client.v1.RenewRequest;
import quorate.client.v1.RenewResponse;
import quorate.client.v1.ShardGrant;
import quorate.client.v1.ShardPlacement;

/** Turns the grants in renewals into calls of a {@link ShardListener}, and their results into the next request. */
final class HeldShards {
  /** How long a revoked shard stays valid. */
  private static final Duration REVOCATION_TIMEOUT = Duration.ofSeconds(10);
  private static final ThreadLocal<HeldShards> CALLING = new ThreadLocal<>();

  final int count;
  private final Loop loop;
  private final ServiceName service;
  private final ShardPlacement placement;
  private final ShardListener listener;
  /** The lease's latest grant of each shard. Released grants stay, so that no response can revive their tokens. */
  private final Map<Integer, Shard> latest = new ConcurrentHashMap<>();
  /** The end of each shard's last unloading, for which its next loading waits. */
  private final Map<Integer, CompletableFuture<Void>> unloaded = new HashMap<>();
  private Set<Shard> listed = Set.of();

  HeldShards(Loop loop, ServiceName service, int count, ShardPlacement placement, ShardListener listener) {
    this.loop = loop;
    this.service = service;
    this.count = count;
    this.placement = placement;
    this.listener = listener;
  }

  Optional<Shard> serving(int number) {
    return Optional.ofNullable(latest.get(number)).filter(Shard::isServing);
  }

  List<Shard> serving() {
    return latest.values().stream().filter(Shard::isServing).sorted(Comparator.comparingInt(Shard::number)).toList();
  }

  /** Returns whether the listener runs on this thread, which therefore must not wait for the shards. */
  boolean isCalling() {
    return CALLING.get() == this;
  }

  boolean areReleased() {
    return listed.stream().allMatch(shard -> shard.isReleased);
  }

  void revokeAll() {
    listed.forEach(shard -> shard.stopping.complete(null));
  }

  RenewRequest.Builder report(Duration ttl) {
    var request = RenewRequest.newBuilder().setShardCount(count).setPlacement(placement);
    // The client enforces the timeout itself, and may need a failover to report the release.
    request.setRevocationTimeoutMs((int) REVOCATION_TIMEOUT.plus(ttl).toMillis());
    for (Shard shard : listed) {
      if (shard.isReleased) {
        request.addReleased(shard.grant);
      } else if (shard.isLoaded) {
        request.addConfirmed(shard.grant);
      }
    }
    return request;
  }

  void update(RenewResponse held, Renewer renewer) {
    var current = new HashSet<Shard>();
    for (ShardGrant grant : held.getShardsList()) {
      Shard known = latest.get(grant.getShard());
      boolean isNew = known == null || known.token() < grant.getToken();
      Shard shard = isNew ? new Shard(service, grant) : known;
      if (shard.token() != grant.getToken()) {
        continue;
      }
      current.add(shard);
      if (grant.getRevoked()) {
        shard.stopping.complete(null);
      }
      if (isNew) {
        start(shard, renewer);
      }
    }
    listed.stream().filter(shard -> !current.contains(shard)).forEach(Shard::end);
    listed = current;
  }

  /** Ends all grants of the lease, and returns a future that completes once the listener has unloaded them. */
  CompletableFuture<Void> loseAll() {
    latest.values().forEach(Shard::end);
    latest.clear();
    listed = Set.of();
    return CompletableFuture.allOf(unloaded.values().toArray(CompletableFuture<?>[]::new));
  }

  private void start(Shard shard, Renewer renewer) {
    shard.begin(renewer.validity());
    latest.put(shard.number(), shard);
    var loaded = new CompletableFuture<Void>();
    var previous = unloaded.getOrDefault(shard.number(), CompletableFuture.completedFuture(null));
    previous.thenRunAsync(() -> load(shard, 0, loaded), Callbacks.HOLDERS);
    loaded.thenRunAsync(renewer::wake, loop);
    var returned = loaded.runAfterBothAsync(shard.stopping, () -> unload(shard), Callbacks.HOLDERS);
    unloaded.put(shard.number(), returned);

    // The cluster stops renewing a lease whose release is overdue. So a slow listener loses this shard instead of all.
    shard.stopping.thenCompose(revoked -> loop.atMost(REVOCATION_TIMEOUT, shard.ended)).thenRun(shard::end);
    Duration timeToStop = renewer.ttl().dividedBy(10);
    var stopped =
        shard.ended.thenCompose(lost -> loop.atMost(timeToStop, CompletableFuture.allOf(returned, shard.end())));
    stopped.thenRunAsync(() -> {
      shard.isReleased = true;
      renewer.wake();
    }, loop);
  }

  private void load(Shard shard, int failures, CompletableFuture<Void> done) {
    if (shard.isValid() && !shard.stopping.isDone()) {
      shard.isLoaded = call("load", shard, listener::load);
      if (!shard.isLoaded) {
        var pause = loop.atMost(Duration.ofSeconds(1L << Math.min(failures, 5)), shard.stopping);
        pause.thenRunAsync(() -> load(shard, failures + 1, done), Callbacks.HOLDERS);
        return;
      }
    }
    done.complete(null);
  }

  private void unload(Shard shard) {
    if (shard.isLoaded) {
      call("unload", shard, listener::unload);
    }
    shard.end();
  }

  private boolean call(String verb, Shard shard, Step step) {
    CALLING.set(this);
    try {
      step.run(shard);
      return true;
    } catch (Exception | Error error) {
      // An Error would vanish in the future.
      Task.LOG.log(Level.ERROR, "cannot " + verb + " shard " + shard.number() + " of " + service, error);
      return false;
    } finally {
      CALLING.remove();
    }
  }

  private interface Step {
    void run(Shard shard) throws Exception;
  }
}
