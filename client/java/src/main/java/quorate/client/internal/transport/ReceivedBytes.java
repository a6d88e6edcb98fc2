package quorate.client.internal.transport;

import io.grpc.CallOptions;
import io.grpc.ClientStreamTracer;
import io.grpc.Metadata;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Counts the bytes of the current member's responses, including those that have only partly arrived. Probes must
 * not count, or other members would make a frozen one look alive.
 */
final class ReceivedBytes extends ClientStreamTracer.Factory {
  private final AtomicLong total = new AtomicLong();

  long bytes() {
    return total.get();
  }

  /** Returns the options of a call whose response counts. */
  CallOptions callOptions() {
    return CallOptions.DEFAULT.withStreamTracerFactory(this);
  }

  @Override
  public ClientStreamTracer newClientStreamTracer(ClientStreamTracer.StreamInfo info, Metadata headers) {
    return new ClientStreamTracer() {
      @Override
      public void inboundWireSize(long bytes) {
        total.addAndGet(bytes);
      }
    };
  }
}
