package quorate.client.internal.transport;

import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.StatusRuntimeException;
import java.io.IOException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import javax.net.ssl.SSLException;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Threads;

/** Keeps at most one channel to each member. Members beyond the addresses repeat them. It runs on the loop. */
public final class MemberDialer {
  private static final int RESPONSE_BYTES_MAX = 64 << 20;

  /** Loads the TLS settings. It runs for each connection, so that renewed certificates apply. */
  public interface Security {
    ChannelCredentials load() throws IOException;
  }

  private final Loop loop;
  private final List<MemberHost> addresses;
  private final Security security;
  private final Consumer<ManagedChannelBuilder<?>> configure;
  private final Map<Integer, ManagedChannel> channels = new HashMap<>();
  /** Null until a channel uses Netty. */
  private volatile NettyThread netty;
  private boolean isClosed;

  public MemberDialer(
      Loop loop, List<String> addresses, Security security, Consumer<ManagedChannelBuilder<?>> configure) {
    this.loop = loop;
    this.addresses = new ArrayList<>(addresses.stream().map(MemberHost::new).toList());
    // A random order spreads a member's clients over the others.
    Collections.shuffle(this.addresses);
    this.security = security;
    this.configure = configure;
  }

  int addresses() {
    return addresses.size();
  }

  /** Passes a member's channel to {@code onOpened}, which connects when it is used. */
  void open(int member, Consumer<ManagedChannel> onOpened, Consumer<QuorateException> onFailure) {
    // A TLS handshake can block the I/O thread, and must not delay the report of a lost lock.
    loop.moveToOwnThread();
    if (channels.containsKey(member)) {
      onOpened.accept(channels.get(member));
      return;
    }
    CompletableFuture.supplyAsync(() -> build(hostOf(member)), Threads.URGENT).whenCompleteAsync((built, error) -> {
      if (error != null) {
        onFailure.accept(Errors.from(error.getCause()));
        return;
      }
      if (isClosed || channels.putIfAbsent(member, built) != null) {
        built.shutdownNow();
      }
      if (!isClosed) {
        onOpened.accept(channels.get(member));
      }
    }, loop);
  }

  void discard(ManagedChannel channel) {
    channels.values().remove(channel);
    channel.shutdownNow();
  }

  /** Closes all channels but {@code kept}, which may be null. */
  void closeSpares(ManagedChannel kept) {
    List.copyOf(channels.values()).stream().filter(channel -> channel != kept).forEach(this::discard);
  }

  /** Records that no handshake is in progress. */
  void onSettled() {
    if (netty != null && !isClosed) {
      loop.moveTo(netty);
    }
  }

  synchronized void close() {
    isClosed = true;
    closeSpares(null);
    loop.moveToOwnThread();
    if (netty != null) {
      netty.close();
    }
  }

  /** Adds the member's address and the root cause to an error that is not the member's own response. */
  QuorateException explain(int member, QuorateException error) {
    if (error.detail().isPresent() || !(error.getCause() instanceof StatusRuntimeException)) {
      return error;
    }
    String address = hostOf(member).name;
    Throwable root = error;
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      if (cause instanceof SSLException) {
        return new QuorateException(Kind.AUTH_FAILED, "TLS with " + address + " failed: " + cause.getMessage(), cause);
      }
      root = cause;
    }
    return new QuorateException(error.kind(), "cannot reach " + address + ": " + root.getMessage(), error);
  }

  private MemberHost hostOf(int member) {
    return addresses.get(member % addresses.size());
  }

  private ManagedChannel build(MemberHost address) {
    try {
      String resolved = address.resolve();
      String target = "dns:///" + resolved.replace("%", "%25").replace("[", "%5B").replace("]", "%5D");
      var builder = Grpc.newChannelBuilder(target, security.load());
      // The member's certificate has its name.
      if (!resolved.equals(address.name)) {
        builder.overrideAuthority(address.name);
      }
      // A name may have several addresses, of which the first belongs to a frozen member.
      var shuffled = Map.of("pick_first", Map.of("shuffleAddressList", true));
      builder.defaultServiceConfig(Map.of("loadBalancingConfig", List.of(shuffled)));
      builder.maxInboundMessageSize(RESPONSE_BYTES_MAX);
      // gRPC's own pool fails the channel for good if it cannot start a thread.
      builder.executor(Threads.URGENT).offloadExecutor(Threads.URGENT);
      if (builder.getClass().getName().equals(NettyThread.BUILDER_CLASS)) {
        configureNetty(builder);
      }
      configure.accept(builder);
      return builder.build();
    } catch (IOException | IllegalArgumentException error) {
      throw new QuorateException(Kind.AUTH_FAILED, "cannot set up a channel to " + address.name + ": " + error, error);
    }
  }

  private synchronized void configureNetty(ManagedChannelBuilder<?> builder) {
    // Nothing would end a thread that started now.
    if (isClosed) {
      throw Errors.closed();
    }
    if (netty == null) {
      netty = new NettyThread();
    }
    netty.configure(builder);
  }
}
