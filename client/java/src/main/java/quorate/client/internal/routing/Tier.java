package quorate.client.internal.routing;

import java.util.List;
import java.util.concurrent.atomic.AtomicLong;
import quorate.client.v1.KeyRange;
import quorate.client.v1.RoutingTier;

/** A failover tier, which divides its requests between its pools. */
final class Tier {
  private final RoutingTier plan;
  private final List<Pool> pools;
  private final AtomicLong turn;
  private final Weights shares;
  private final Weights keyRanges;

  Tier(RoutingTier plan, List<Pool> pools, AtomicLong turn) {
    this.plan = plan;
    this.pools = pools;
    this.turn = turn;
    shares = new Weights(pools.stream().mapToLong(Pool::share).toArray());
    keyRanges = new Weights(plan.getKeyRangesList().stream().mapToLong(KeyRange::getLength).toArray());
  }

  boolean isAvailable() {
    return shares.total() > 0;
  }

  /** Chooses an available pool by weight. */
  Pool next() {
    return pools.get(pools.size() == 1 ? 0 : shares.inTurn(turn.getAndIncrement()));
  }

  /** Returns the pool that owns a hash, even if it is unavailable. */
  Pool owner(long hash) {
    return pools.get(plan.getKeyRanges(keyRanges.at(Long.remainderUnsigned(hash, keyRanges.total()))).getPool());
  }

  /** Returns an available pool for a hash. They divide an unavailable pool's range, so that no other key moves. */
  Pool ownerOrSubstitute(long hash) {
    Pool owner = owner(hash);
    if (owner.share() > 0) {
      return owner;
    }
    long point = Long.remainderUnsigned(hash, keyRanges.total());
    int range = keyRanges.at(point);
    long offset = point - keyRanges.start(range);
    long lengthLeft = keyRanges.of(range);
    // The last available pool gets all that is left, which ends the loop.
    for (int index = 0; ; index++) {
      long sharesLeft = shares.total() - shares.start(index);
      long length = (lengthLeft * shares.of(index) + sharesLeft / 2) / sharesLeft;
      if (offset < length) {
        return pools.get(index);
      }
      offset -= length;
      lengthLeft -= length;
    }
  }
}
