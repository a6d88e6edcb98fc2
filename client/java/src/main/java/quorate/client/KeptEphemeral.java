package quorate.client;

import java.util.Optional;
import java.util.function.Supplier;

/** An ephemeral node that is created again after an outage or a deletion, until it is closed. */
public final class KeptEphemeral implements AutoCloseable {
  private final Keeper<Ephemeral> keeper;

  KeptEphemeral(Calls calls, String path, Supplier<Ephemeral> nodes) {
    keeper = new Keeper<>(calls, "the ephemeral node " + path, nodes, node -> node.ended);
  }

  /** Returns the node, while it is known to exist. */
  public Optional<Ephemeral> current() {
    return keeper.held();
  }

  /** Returns the error that keeps the node from being renewed or created again. */
  public Optional<QuorateException> fault() {
    return keeper.fault();
  }

  /** Deletes the node, as {@link LeasedNode#close} does. */
  @Override
  public void close() {
    keeper.close();
  }
}
