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
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.session.Session;
import quorate.client.v1.InstanceClaim;
import quorate.client.v1.Notice;
import quorate.client.v1.ShardGrant;
import quorate.client.v1.ShardPlacement;

/** Turns the grants in notices into calls of a {@link ShardListener}, and their results into the next report. */
final class HeldShards {
  /** How long a revoked shard stays valid. */
  private static final Duration REVOCATION_TIMEOUT = Duration.ofSeconds(10);
  private static final ThreadLocal<HeldShards> CALLING = new ThreadLocal<>();

  final int count;
  private final Session session;
  private final Loop loop;
  private final ServiceName service;
  private final ShardPlacement placement;
  private final ShardListener listener;
  /** The claim's latest grant of each shard. Released grants stay, so that no notice can revive their tokens. */
  private final Map<Integer, Shard> latest = new ConcurrentHashMap<>();
  /** The end of each shard's last unloading, for which its next loading waits. */
  private final Map<Integer, CompletableFuture<Void>> unloaded = new HashMap<>();
  private Set<Shard> listed = Set.of();

  HeldShards(Session session, ServiceName service, int count, ShardPlacement placement, ShardListener listener) {
    this.session = session;
    loop = session.calls.loop;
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

  InstanceClaim.Builder report() {
    var request = InstanceClaim.newBuilder().setShardCount(count).setPlacement(placement);
    // The client enforces the timeout itself, and may need a failover to report the release.
    request.setRevocationTimeoutMs((int) REVOCATION_TIMEOUT.plus(session.ttl()).toMillis());
    for (Shard shard : listed) {
      if (shard.released.isDone()) {
        request.addReleased(shard.grant);
      } else if (shard.isLoaded) {
        request.addConfirmed(shard.grant);
      }
    }
    return request;
  }

  /** Applies a notice. {@code onChange} runs on the loop whenever the report on one of its grants has changed. */
  void update(Notice held, Runnable onChange) {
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
        start(shard, onChange);
      }
    }
    listed.stream().filter(shard -> !current.contains(shard)).forEach(Shard::end);
    listed = current;
  }

  /** Ends all grants, and returns a future that completes once the application has had its time to stop. */
  CompletableFuture<Void> loseAll() {
    listed.forEach(Shard::end);
    return Waits.all(listed.stream().map(shard -> shard.released).toList());
  }

  /** Forgets the grants of a claim that has ended. A restored cluster may give the next claim lower tokens. */
  void reset() {
    loseAll();
    latest.clear();
    listed = Set.of();
  }

  private void start(Shard shard, Runnable onChange) {
    shard.begin(session);
    latest.put(shard.number(), shard);
    var loaded = new CompletableFuture<Void>();
    var previous = unloaded.getOrDefault(shard.number(), CompletableFuture.completedFuture(null));
    previous.thenRunAsync(() -> load(shard, 0, loaded), Callbacks.HOLDERS);
    loaded.thenRunAsync(onChange, loop);
    var returned = loaded.runAfterBothAsync(shard.stopping, () -> unload(shard), Callbacks.HOLDERS);
    unloaded.put(shard.number(), returned);

    // The member never takes a shard from a live session, so a slow listener would keep this one from moving.
    shard.stopping.thenCompose(revoked -> loop.atMost(REVOCATION_TIMEOUT, shard.ended)).thenRun(shard::end);
    shard.ended.thenCompose(lost -> shard.end().started())
        .thenCompose(done -> loop.atMost(session.timeToStop(), Waits.all(List.of(returned, shard.end().returned()))))
        .thenRun(() -> shard.released.complete(null));
    shard.released.thenRunAsync(onChange, loop);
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
    } catch (Throwable error) {
      Log.LOGGER.log(Level.ERROR, "cannot " + verb + " shard " + shard.number() + " of " + service, error);
      return false;
    } finally {
      CALLING.remove();
    }
  }

  private interface Step {
    void run(Shard shard) throws Exception;
  }
}
