package quorate.client;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.locks.ReentrantLock;
import java.util.function.Supplier;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.nodes.Nodes;
import quorate.client.internal.session.ClaimTable;
import quorate.client.internal.transport.Retries;
import quorate.client.v1.Claim;
import quorate.client.v1.Create;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Lease;
import quorate.client.v1.Stat;

/** An ephemeral node that is created again after an expired session or a deletion, until it is closed. */
public final class KeptEphemeral implements AutoCloseable {
  private final Nodes nodes;
  private final String path;
  private final Reacquirer<Ephemeral> reacquirer;
  /** Orders the writes of the value, so that the last one is what a new node gets too. */
  private final ReentrantLock writing = new ReentrantLock();
  private volatile Create request;
  /** What the latest claim has asked for. */
  private volatile Create claimed;

  KeptEphemeral(Nodes nodes, String path, byte[] data) {
    this.nodes = nodes;
    this.path = path;
    request = nodes.creation(path, data, CreateMode.CREATE_MODE_EPHEMERAL);
    reacquirer = startAfterPredecessor();
  }

  /**
   * Sets the value of the node, and of each node that replaces it. While there is no node, this only keeps the value.
   *
   * @throws QuorateException if the write fails. The next node then gets the previous value, unless the kind is
   *     {@code OUTCOME_UNKNOWN}
   */
  public void set(byte[] data) {
    writing.lock();
    Create previous = request;
    try {
      Create next = previous.toBuilder().setData(ByteString.copyFrom(data)).build();
      ClaimTable.checkSize(Claim.newBuilder().setNode(next).build());
      request = next;
      current().ifPresent(this::write);
    } catch (QuorateException error) {
      if (error.kind() != Kind.OUTCOME_UNKNOWN) {
        request = previous;
      }
      throw error;
    } finally {
      writing.unlock();
    }
  }

  /** Returns the node, while it is known to exist. */
  public Optional<Ephemeral> current() {
    return reacquirer.held();
  }

  /** Returns the error that keeps the node from being renewed or created again. */
  public Optional<QuorateException> fault() {
    return reacquirer.fault();
  }

  /** Deletes the node, as {@link LeasedNode#close} does. */
  @Override
  public void close() {
    reacquirer.close();
  }

  /** After a crash, the node of the previous process stays until that process's session expires. */
  private Reacquirer<Ephemeral> startAfterPredecessor() {
    Deadline deadline = Waits.after(nodes.session.ttl().multipliedBy(6).dividedBy(5));
    Supplier<Ephemeral> factory = () -> new Ephemeral(nodes, () -> claimed = request);
    for (int failures = 0; ; failures++) {
      try {
        return new Reacquirer<>(nodes.session.calls, "the ephemeral node " + path, factory, this::onCreated);
      } catch (QuorateException error) {
        if (error.kind() != Kind.NODE_EXISTS || deadline.isExpired() || !canExpire()) {
          throw error;
        }
        Retries.pause(failures);
      }
    }
  }

  private boolean canExpire() {
    long own = nodes.session.lease().map(Lease::getSessionId).orElse(0L);
    var owner = nodes.exists(path).await().map(Stat::getEphemeralOwner);
    return owner.isEmpty() || (owner.get() != 0 && owner.get() != own);
  }

  private CompletableFuture<Void> onCreated(Ephemeral node) {
    // The value has changed while the claim was in flight.
    if (claimed != request) {
      Threads.BLOCKING.execute(() -> catchUp(node));
    }
    return node.ended;
  }

  private void catchUp(Ephemeral node) {
    writing.lock();
    try {
      write(node);
    } catch (QuorateException error) {
      // The node's successor gets the right value from the start.
      node.end();
    } finally {
      writing.unlock();
    }
  }

  private void write(Ephemeral node) {
    try {
      new Transaction(nodes).guard(node).set(path, request.getData().toByteArray()).commit();
    } catch (QuorateException error) {
      // With a failed guard, the node is gone, and its successor gets the value.
      if (error.kind() != Kind.GUARD_FAILED) {
        throw error;
      }
    }
  }
}
