package quorate.client.internal.transport;

import io.grpc.ManagedChannelBuilder;
import io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder;
import io.grpc.netty.shaded.io.netty.channel.EventLoopGroup;
import io.grpc.netty.shaded.io.netty.channel.nio.NioEventLoopGroup;
import io.grpc.netty.shaded.io.netty.channel.socket.nio.NioSocketChannel;
import io.grpc.netty.shaded.io.netty.util.concurrent.DefaultThreadFactory;
import java.util.concurrent.Executor;
import java.util.concurrent.TimeUnit;
import quorate.client.internal.concurrent.Loop;

/**
 * The thread that does one client's network I/O. If the {@link Loop} runs on it too, a blocking request passes between
 * threads twice instead of four times. An application may lack this transport, and must then not load this class.
 */
// The replacement for NioEventLoopGroup is missing from gRPC 1.68.
@SuppressWarnings("deprecation")
final class NettyThread implements Executor {
  static final String BUILDER_CLASS = "io.grpc.netty.shaded.io.grpc.netty.NettyChannelBuilder";
  private static final int WINDOW_BYTES = 2 << 20;
  /** The thread ends once it has had no work for the quiet period, or at the latest after the timeout. */
  private static final long SHUTDOWN_QUIET_SECONDS = 1;
  private static final long SHUTDOWN_TIMEOUT_SECONDS = 15;

  private final EventLoopGroup group = new NioEventLoopGroup(1, new DefaultThreadFactory("quorate-io", true));

  void configure(ManagedChannelBuilder<?> builder) {
    var netty = (NettyChannelBuilder) builder;
    netty.eventLoopGroup(group).channelType(NioSocketChannel.class);
    // To tune the window, gRPC would follow most responses with a ping.
    netty.flowControlWindow(WINDOW_BYTES);
  }

  @Override
  public void execute(Runnable action) {
    group.execute(action);
  }

  /** Ends the thread once the channels have had a moment to close. */
  void close() {
    group.shutdownGracefully(SHUTDOWN_QUIET_SECONDS, SHUTDOWN_TIMEOUT_SECONDS, TimeUnit.SECONDS);
  }
}
