package quorate.client;

import java.util.function.Supplier;
import quorate.client.internal.nodes.Chroot;
import quorate.client.internal.nodes.Nodes;
import quorate.client.v1.Claim;
import quorate.client.v1.Create;
import quorate.client.v1.Guard;
import quorate.client.v1.NodeAtZxid;

/** An ephemeral node. If its session expires or another client deletes it, it is lost, and stays deleted. */
public final class Ephemeral extends LeasedNode {
  private final Chroot chroot;

  Ephemeral(Nodes nodes, Supplier<Create> node) {
    super(nodes.session, "the ephemeral node " + node.get().getPath(),
        () -> Claim.newBuilder().setNode(node.get()).build());
    chroot = nodes.chroot;
  }

  /** Returns the node's path, which includes the number of a sequential node. */
  public String path() {
    return chroot.toClient(granted.join().getPath());
  }

  @Override
  Guard guard() {
    var own = NodeAtZxid.newBuilder().setPath(granted.join().getPath()).setZxid(token());
    return Guard.newBuilder().setCreated(own).build();
  }
}
