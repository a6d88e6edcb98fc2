package quorate.client;

import com.google.protobuf.ByteString;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import quorate.client.internal.nodes.Chroot;
import quorate.client.internal.nodes.Nodes;
import quorate.client.v1.Acl;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Multi;
import quorate.client.v1.MultiResponse;

/** Collects operations that take effect together or not at all. Use each transaction from one thread. */
public final class Transaction {
  private final Nodes nodes;
  private final Chroot chroot;
  private final Multi.Builder request = Multi.newBuilder();
  private final List<Delivery> acknowledged = new ArrayList<>(0);

  Transaction(Nodes nodes) {
    this.nodes = nodes;
    chroot = nodes.chroot;
  }

  /** Requires that the cluster still grants this lock, shard, delivery or ephemeral node. */
  public Transaction guard(Holding holding) {
    request.addOperationsBuilder().setGuard(holding.guard());
    return this;
  }

  /** Requires that a lock is held with this token, which may come from another process. */
  public Transaction guardLock(String path, long token) {
    request.addOperationsBuilder().getGuardBuilder().getLockBuilder().setPath(chroot.toServer(path)).setToken(token);
    return this;
  }

  /** Requires that the transaction {@code czxid} created the node. */
  public Transaction guardCreated(String path, long czxid) {
    request.addOperationsBuilder().getGuardBuilder().getCreatedBuilder().setPath(chroot.toServer(path)).setZxid(czxid);
    return this;
  }

  /** Requires that the transaction {@code mzxid} was the last to set the node's data. */
  public Transaction guardModified(String path, long mzxid) {
    request.addOperationsBuilder().getGuardBuilder().getModifiedBuilder().setPath(chroot.toServer(path)).setZxid(mzxid);
    return this;
  }

  /** Requires that the node does not exist. */
  public Transaction guardAbsent(String path) {
    request.addOperationsBuilder().getGuardBuilder().setAbsent(chroot.toServer(path));
    return this;
  }

  /** Requires that the node exists with this version. */
  public Transaction check(String path, int version) {
    request.addOperationsBuilder().getCheckBuilder().setPath(chroot.toServer(path)).setVersion(version);
    return this;
  }

  /** Creates a persistent node. */
  public Transaction create(String path, byte[] data) {
    return create(path, data, CreateMode.CREATE_MODE_PERSISTENT);
  }

  /** Creates a persistent, sequential or container node. */
  public Transaction create(String path, byte[] data, CreateMode mode) {
    request.addOperationsBuilder().setCreate(nodes.creation(path, data, mode));
    return this;
  }

  /** Creates such a node with an access control list, so that it is never open to all clients. */
  public Transaction create(String path, byte[] data, CreateMode mode, Acl acl) {
    request.addOperationsBuilder().setCreate(nodes.creation(path, data, mode).toBuilder().setAcl(acl));
    return this;
  }

  /** Sets a node's data. Precede it with {@link #check} for a compare-and-set. */
  public Transaction set(String path, byte[] data) {
    var set = request.addOperationsBuilder().getSetDataBuilder();
    set.setPath(chroot.toServer(path)).setData(ByteString.copyFrom(data));
    return this;
  }

  /** Deletes a node without children. */
  public Transaction delete(String path) {
    request.addOperationsBuilder().getDeleteBuilder().setPath(chroot.toServer(path));
    return this;
  }

  /**
   * Does the same as {@link Delivery#ack}, so that the other operations take effect once for each item. It counts as
   * three operations.
   */
  public Transaction ack(Delivery delivery) {
    guard(delivery);
    request.addOperationsBuilder().getDeleteBuilder().setPath(delivery.granted.join().getPath());
    request.addOperationsBuilder().getDeleteBuilder().setPath(delivery.itemPath());
    acknowledged.add(delivery);
    return this;
  }

  /**
   * Returns one result for each operation.
   *
   * @throws QuorateException {@code GUARD_FAILED}, or the error of the
   *     {@linkplain QuorateException#operation operation} that has failed
   */
  public MultiResponse commit() {
    var call = nodes.commit(request.build());
    var succeeded = beginAcks();
    try {
      MultiResponse response = call.await();
      succeeded.complete(true);
      return response;
    } finally {
      succeeded.complete(false);
    }
  }

  /** Does the same as {@link #commit}, without blocking. */
  public CompletableFuture<MultiResponse> commitAsync() {
    var call = nodes.commit(request.build());
    var succeeded = beginAcks();
    var response = call.async();
    response.whenComplete((result, error) -> succeeded.complete(error == null));
    return response;
  }

  private CompletableFuture<Boolean> beginAcks() {
    var succeeded = new CompletableFuture<Boolean>();
    acknowledged.forEach(delivery -> delivery.expectDeletion(succeeded));
    return succeeded;
  }
}
