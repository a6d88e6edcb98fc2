package quorate.client;

import com.google.protobuf.ByteString;
import quorate.client.internal.nodes.Nodes;
import quorate.client.v1.Claim;
import quorate.client.v1.ItemClaim;
import quorate.client.v1.NodeData;

/**
 * Keeps an item of a {@link WorkQueue} from other consumers. If it is closed or {@linkplain Holding lost} before its
 * acknowledgement, the item returns to its place in the queue.
 */
public final class Delivery extends LeasedNode {
  private final Nodes nodes;
  private volatile NodeData item;

  Delivery(Nodes nodes, ItemClaim claim) {
    super(nodes.session, "an item of " + claim.getQueue(), true, () -> Claim.newBuilder().setItem(claim).build());
    this.nodes = nodes;
  }

  /** Returns the item's data. */
  public ByteString data() {
    return item.getData();
  }

  /** Returns how often the item was delivered, including this time. */
  public int attempt() {
    // Each delivery creates a child of the item, and each return deletes it.
    return (item.getStat().getCversion() + 1) / 2;
  }

  /**
   * Removes the item for good, which ends this delivery. {@link Transaction#ack} does so together with other writes.
   *
   * @throws QuorateException {@code GUARD_FAILED} if the delivery has ended before
   */
  public void ack() {
    new Transaction(nodes).ack(this).commit();
  }

  /** Does the same as {@link #close}: returns the item to the queue, unless it was acknowledged. */
  public void release() {
    close();
  }

  /** Returns the item's path on the server. */
  String itemPath() {
    String node = granted.join().getPath();
    return node.substring(0, node.lastIndexOf('/'));
  }

  void readItem() {
    item = nodes.getNoticed(itemPath()).await();
  }
}
