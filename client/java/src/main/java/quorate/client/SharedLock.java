package quorate.client;

import quorate.client.internal.session.Session;
import quorate.client.v1.Claim;
import quorate.client.v1.LockClaim;

/** A held read lock, or a permit of a semaphore. Like a {@link Lock}, it stays {@linkplain Holding lost} once it is. */
public final class SharedLock extends LeasedNode {
  SharedLock(Session session, LockClaim claim) {
    super(session, "the lock " + claim.getPath(), false, () -> Claim.newBuilder().setLock(claim).build());
  }
}
