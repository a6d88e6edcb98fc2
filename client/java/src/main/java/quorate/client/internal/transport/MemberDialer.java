package quorate.client.internal.transport;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ChannelCredentials;
import io.grpc.Grpc;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Status;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthCheckResponse;
import io.grpc.health.v1.HealthCheckResponse.ServingStatus;
import io.grpc.health.v1.HealthGrpc;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Consumer;
import javax.net.ssl.SSLException;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/**
 * Finds a member that serves requests. A slow attempt looks like one to a dead host, so it keeps running while the next
 * one starts, and the first to succeed wins. A single address is dialled repeatedly, because it may lead to any member.
 */
public final class MemberDialer {
  private static final int RESPONSE_BYTES_MAX = 64 << 20;
  private static final Duration STAGGER = Duration.ofMillis(500);
  /** The time for one attempt to each address. Further attempts get less, which limits their number. */
  private static final Duration LONG_ATTEMPT = Duration.ofMinutes(2);
  private static final Duration SHORT_ATTEMPT = Duration.ofSeconds(4);

  /** Loads the TLS settings. It runs for each connection, so that renewed certificates apply. */
  public interface Security {
    ChannelCredentials load() throws IOException;
  }

  final ReceivedBytes received = new ReceivedBytes();
  private final Loop loop;
  private final List<MemberHost> addresses;
  private final Security security;
  private final Consumer<ManagedChannelBuilder<?>> configure;
  private Search search;
  private boolean hasConnected;
  /** Null until a channel uses Netty. */
  private volatile NettyThread netty;
  private boolean isClosed;

  public MemberDialer(
      Loop loop, List<String> addresses, Security security, Consumer<ManagedChannelBuilder<?>> configure) {
    this.loop = loop;
    this.addresses = new ArrayList<>(addresses.stream().map(MemberHost::new).toList());
    this.security = security;
    this.configure = configure;
    Collections.shuffle(this.addresses);
  }

  /** Dials until a member serves, and reports each failure on the way. */
  void start(Duration delay, Consumer<ManagedChannel> onFound, Consumer<QuorateException> onFailure) {
    // A TLS handshake can block the I/O thread, and must not delay the report of a lost lock.
    loop.moveToOwnThread();
    search = new Search(onFound, onFailure);
    search.dialAfter(delay);
  }

  synchronized void close() {
    isClosed = true;
    stop();
    loop.moveToOwnThread();
    if (netty != null) {
      netty.close();
    }
  }

  /** Asks whether a member can serve sessions. The result fails if it cannot. */
  Pending<Void> probe(Channel channel, Duration timeout) {
    var serving = new Pending<Void>();
    var check = new Rpc<HealthCheckRequest, HealthCheckResponse>(loop);
    var options = CallOptions.DEFAULT.withDeadline(Waits.after(timeout));
    var request = HealthCheckRequest.newBuilder().setService("sessions").build();
    check.start(channel, HealthGrpc.getCheckMethod(), options, request, null);
    check.then(response -> {
      if (response.getStatus() == ServingStatus.SERVING) {
        serving.result.complete(null);
      } else {
        serving.giveUp(new QuorateException(Kind.UNAVAILABLE, channel.authority() + " has no quorum, or lags behind"));
      }
    }, error -> serving.giveUp(explain(channel.authority(), error)));
    return serving;
  }

  private void stop() {
    if (search != null) {
      search.channels.forEach(ManagedChannel::shutdownNow);
      search = null;
    }
  }

  private static QuorateException explain(String address, QuorateException error) {
    if (Status.fromThrowable(error).getCode() == Status.Code.NOT_FOUND) {
      return Errors.tooOld("the member at " + address + " is older than 0.9.0");
    }
    Throwable root = error;
    for (Throwable cause = error; cause != null; cause = cause.getCause()) {
      if (cause instanceof SSLException) {
        return new QuorateException(Kind.AUTH_FAILED, "TLS with " + address + " failed: " + cause.getMessage(), cause);
      }
      root = cause;
    }
    return new QuorateException(error.kind(), "cannot reach " + address + ": " + root.getMessage(), error);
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
      builder.maxInboundMessageSize(RESPONSE_BYTES_MAX).intercept(received);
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

  /** The attempts to find one member. */
  private final class Search {
    private final Consumer<ManagedChannel> onFound;
    private final Consumer<QuorateException> onFailure;
    private final Set<ManagedChannel> channels = new HashSet<>();
    private final Set<MemberHost> withLongAttempt = new HashSet<>();
    private CompletableFuture<Void> next = new CompletableFuture<>();
    private int attempts;

    Search(Consumer<ManagedChannel> onFound, Consumer<QuorateException> onFailure) {
      this.onFound = onFound;
      this.onFailure = onFailure;
    }

    void dialAfter(Duration delay) {
      next.cancel(false);
      next = loop.delay(delay);
      next.thenRun(this::dial);
    }

    private void dial() {
      if (search != this) {
        return;
      }
      int attempt = ++attempts;
      MemberHost address = addresses.get(attempt % addresses.size());
      CompletableFuture.supplyAsync(() -> build(address), Threads.BLOCKING).whenCompleteAsync((channel, error) -> {
        if (error != null) {
          fail(attempt, Errors.from(error.getCause()));
        } else if (search != this) {
          channel.shutdownNow();
        } else {
          dialAfter(staggerAfter(attempt));
          check(attempt, address, channel);
        }
      }, loop);
    }

    private Duration staggerAfter(int attempt) {
      // Before the first connection, no lease is at stake, and the delay may be the JVM loading gRPC on a busy host.
      int rounds = attempt / addresses.size();
      return STAGGER.multipliedBy(1L << (hasConnected ? Math.min(rounds / 3, 1) : Math.min(2 * rounds, 3)));
    }

    private void check(int attempt, MemberHost address, ManagedChannel channel) {
      boolean isLong = withLongAttempt.add(address);
      channels.add(channel);
      probe(channel, isLong ? LONG_ATTEMPT : SHORT_ATTEMPT).then(serving -> {
        if (search == this) {
          channels.remove(channel);
          stop();
          // If this member fails, the next search tries it last.
          Collections.rotate(addresses, -addresses.indexOf(address));
          hasConnected = true;
          if (netty != null) {
            loop.moveTo(netty);
          }
          onFound.accept(channel);
        }
      }, error -> {
        channels.remove(channel);
        channel.shutdownNow();
        if (isLong) {
          withLongAttempt.remove(address);
        }
        fail(attempt, error);
      });
    }

    private void fail(int attempt, QuorateException error) {
      if (search != this) {
        return;
      }
      if (attempt == attempts) {
        dialAfter(Retries.backOff(attempt - 1));
      }
      onFailure.accept(error);
    }
  }
}
