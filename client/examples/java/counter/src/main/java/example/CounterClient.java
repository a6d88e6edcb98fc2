package example;

import com.google.protobuf.StringValue;
import com.google.protobuf.UInt64Value;
import io.grpc.CallOptions;
import io.grpc.ClientInterceptors;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import java.util.concurrent.TimeUnit;
import quorate.client.CallerOptions;
import quorate.client.Quorate;

/** Calls the service. */
final class CounterClient implements AutoCloseable {
  /** A larger service would generate this from a .proto file. */
  static final MethodDescriptor<StringValue, UInt64Value> INCREMENT = MethodDescriptor
      .newBuilder(ProtoUtils.marshaller(StringValue.of("")), ProtoUtils.marshaller(UInt64Value.of(0)))
      .setFullMethodName("example.Counter/Increment")
      .setType(MethodDescriptor.MethodType.UNARY)
      .build();

  private final ManagedChannel channel;

  CounterClient(Quorate client) {
    channel = client.channelBuilder("quorate:///counter", CallerOptions.DEFAULT).build();
  }

  /** Increments a counter at the holder of its shard, and returns the new value. */
  long increment(String key) {
    var holder = ClientInterceptors.intercept(channel, Quorate.key(key));
    // Without wait-for-ready, a call would fail at once while the service has no instance.
    var options = CallOptions.DEFAULT.withWaitForReady().withDeadlineAfter(30, TimeUnit.SECONDS);
    return ClientCalls.blockingUnaryCall(holder, INCREMENT, options, StringValue.of(key)).getValue();
  }

  @Override
  public void close() {
    channel.shutdown();
  }
}
