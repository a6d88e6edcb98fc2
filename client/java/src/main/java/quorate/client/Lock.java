package quorate.client;

import quorate.client.internal.nodes.Nodes;
import quorate.client.v1.Claim;
import quorate.client.v1.Guard;
import quorate.client.v1.LockClaim;
import quorate.client.v1.LockHeld;

/**
 * A held lock, or the leadership of an election. It is not reentrant, and any thread may close it. A lock that is
 * {@linkplain Holding lost} is not acquired again: use {@link Quorate#lead} for that.
 */
public final class Lock extends LeasedNode {
  private final Nodes nodes;
  private final String path;

  Lock(Nodes nodes, LockClaim claim, boolean isCandidate) {
    super(nodes.session, "the lock " + claim.getPath(), isCandidate, () -> Claim.newBuilder().setLock(claim).build());
    this.nodes = nodes;
    path = claim.getPath();
  }

  /**
   * Changes the value that {@link Quorate#leader} returns.
   *
   * @throws QuorateException {@code GUARD_FAILED} after a loss
   */
  public void proclaim(byte[] value) {
    new Transaction(nodes.withoutChroot()).guard(this).set(granted.join().getPath(), value).commit();
  }

  @Override
  Guard guard() {
    return Guard.newBuilder().setLock(LockHeld.newBuilder().setPath(path).setToken(token())).build();
  }
}
