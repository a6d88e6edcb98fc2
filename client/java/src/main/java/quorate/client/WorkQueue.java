package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.Optional;
import java.util.function.Predicate;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.nodes.Nodes;
import quorate.client.internal.transport.Retries;
import quorate.client.v1.CreateMode;
import quorate.client.v1.ItemClaim;

/** A queue whose items stay until a consumer acknowledges them. Threads can share it. */
public final class WorkQueue {
  private final Nodes nodes;
  private final String path;
  private final ItemClaim claim;

  WorkQueue(Nodes nodes, String path) {
    this.nodes = nodes;
    this.path = path;
    claim = ItemClaim.newBuilder().setQueue(nodes.chroot.toServer(path)).build();
  }

  /** Adds an item at the end, and creates the queue's node if it is missing. */
  public void put(byte[] data) {
    String prefix = (path.equals("/") ? "" : path) + "/item-";
    nodes.createWithParents(prefix, data, CreateMode.CREATE_MODE_PERSISTENT_SEQUENTIAL);
  }

  /** Waits for the first item that no other consumer has, also through outages. If this fails, no item is lost. */
  public Delivery receive() {
    return receive(delivery -> delivery.acquire(Waits.never(), Waits.never())).orElseThrow();
  }

  /** Does the same, but returns nothing if no item is free within {@code wait}. See {@link Quorate#tryLock}. */
  public Optional<Delivery> tryReceive(Duration wait) {
    Deadline deadline = Waits.after(wait);
    return receive(delivery -> delivery.tryAcquire(Waits.until(deadline)));
  }

  private Optional<Delivery> receive(Predicate<Delivery> acquire) {
    while (true) {
      var delivery = new Delivery(nodes, claim);
      if (!acquire.test(delivery)) {
        return Optional.empty();
      }
      try {
        delivery.readItem();
        if (delivery.isValid()) {
          return Optional.of(delivery);
        }
      } catch (QuorateException error) {
        delivery.task.stop();
        // If the item or the session has gone meanwhile, the caller has held nothing yet, and can start again.
        if (error.kind() != Kind.NO_NODE && Retries.isFinal(error, Retries.Phase.CALLING)) {
          throw error;
        }
      }
    }
  }
}
