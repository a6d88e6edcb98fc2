package quorate.client;

import quorate.client.v1.Create;
import quorate.client.v1.Guard;
import quorate.client.v1.NodeAtZxid;
import quorate.client.v1.Request;

/** An ephemeral node. If it expires or another client deletes it, it is lost, and is not created again. */
public final class Ephemeral extends LeasedNode {
  private final Chroot chroot;
  private final Create request;

  Ephemeral(Session session, Chroot chroot, Create request) {
    super(session, "the ephemeral node " + request.getPath());
    this.chroot = chroot;
    this.request = request;
  }

  /** Returns the node's path, which includes the number of a sequential node. */
  public String path() {
    return chroot.toClient(granted.join().getPath());
  }

  @Override
  void join() {
    create(Request.newBuilder().setCreate(request), error -> retry(error, this::join));
  }

  @Override
  void onCreated() {
    grant(this::onCreated);
  }

  @Override
  Guard guard() {
    var own = NodeAtZxid.newBuilder().setPath(granted.join().getPath()).setZxid(token());
    return Guard.newBuilder().setCreated(own).build();
  }
}
