package quorate.client;

import java.util.function.Supplier;
import quorate.client.internal.nodes.Chroot;
import quorate.client.internal.nodes.Nodes;
import quorate.client.v1.Claim;
import quorate.client.v1.Create;

/** An ephemeral node. If its session expires or another client deletes it, it is lost, and stays deleted. */
public final class Ephemeral extends LeasedNode {
  private final Chroot chroot;

  Ephemeral(Nodes nodes, Supplier<Create> node) {
    super(nodes.session, "the ephemeral node " + node.get().getPath(), true,
        () -> Claim.newBuilder().setNode(node.get()).build());
    chroot = nodes.chroot;
  }

  /** Returns the node's path, which includes the number of a sequential node. */
  public String path() {
    return chroot.toClient(granted.join().getPath());
  }
}
