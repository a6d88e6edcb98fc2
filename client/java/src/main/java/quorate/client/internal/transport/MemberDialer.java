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
import java.util.function.Function;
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
  /** The health service that stays healthy while the disks are full, unlike the member as a whole. */
  private static final String SESSIONS_SERVICE = "sessions";
  /** How long an attempt runs before the next starts beside it. */
  private static final Duration STAGGER = Duration.ofMillis(500);
  /** The time for one attempt to each address. Further attempts get less, which limits their number. */
  private static final Duration LONG_ATTEMPT = Duration.ofMinutes(2);
  private static final Duration SHORT_ATTEMPT = Duration.ofSeconds(4);
  /** If this many attempts are slow, the cause is probably an overload, to which further ones would add. */
  private static final int QUICK_ATTEMPTS = 6;
  private static final Duration OVERLOAD_STAGGER = Duration.ofSeconds(2);

  /** Loads the TLS settings. It runs for each connection, so that renewed certificates apply. */
  public interface Security {
    ChannelCredentials load() throws IOException;
  }

  record Found(MemberHost address, ManagedChannel channel) {}

  private final Loop loop;
  private final List<MemberHost> addresses;
  private final Security security;
  private final Consumer<ManagedChannelBuilder<?>> configure;
  private Search search;
  /** The member that the client uses, or has used last. Null before the first connection. */
  private MemberHost used;
  /** Null until a channel uses Netty. */
  private volatile NettyThread netty;
  private boolean isClosed;

  public MemberDialer(
      Loop loop, List<String> addresses, Security security, Consumer<ManagedChannelBuilder<?>> configure) {
    this.loop = loop;
    this.addresses = new ArrayList<>(addresses.stream().map(MemberHost::new).toList());
    this.security = security;
    this.configure = configure;
  }

  /**
   * Dials until a member serves and passes {@code verify}, and reports each failure on the way. This ends an earlier
   * search.
   */
  void start(Duration delay, Function<Channel, CompletableFuture<?>> verify, Consumer<Found> onFound,
      Consumer<QuorateException> onFailure) {
    stop();
    // A TLS handshake can block the I/O thread, and must not delay the report of a lost lock.
    loop.moveToOwnThread();
    // A random order spreads a member's clients over the others. The member that the client is leaving comes last.
    Collections.shuffle(addresses);
    if (addresses.remove(used)) {
      addresses.add(used);
    }
    search = new Search(verify, onFound, onFailure);
    search.dialAfter(delay);
  }

  /** Records the member that the client uses from now on. */
  void onUsed(Found found) {
    used = found.address();
  }

  /** Ends the search, if there is one. */
  void stop() {
    if (search != null) {
      search.channels.forEach(ManagedChannel::shutdownNow);
      search = null;
      if (netty != null) {
        loop.moveTo(netty);
      }
    }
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
  Pending<Void> probe(Channel channel, CallOptions options) {
    var serving = new Pending<Void>();
    var check = new Rpc<HealthCheckRequest, HealthCheckResponse>(loop);
    var request = HealthCheckRequest.newBuilder().setService(SESSIONS_SERVICE).build();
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

  /** The attempts to find one member. */
  private final class Search {
    private final Function<Channel, CompletableFuture<?>> verify;
    private final Consumer<Found> onFound;
    private final Consumer<QuorateException> onFailure;
    private final Set<ManagedChannel> channels = new HashSet<>();
    private final Set<MemberHost> withLongAttempt = new HashSet<>();
    private CompletableFuture<Void> next = new CompletableFuture<>();
    private int attempts;

    Search(
        Function<Channel, CompletableFuture<?>> verify, Consumer<Found> onFound, Consumer<QuorateException> onFailure) {
      this.verify = verify;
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
      MemberHost address = addresses.get((attempt - 1) % addresses.size());
      CompletableFuture.supplyAsync(() -> build(address), Threads.URGENT).whenCompleteAsync((channel, error) -> {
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
      // Before the first connection, no lock is at stake, and the delay may be the JVM loading gRPC on a busy host.
      if (used == null && attempt >= addresses.size()) {
        return attempt < 2 * addresses.size() ? OVERLOAD_STAGGER : SHORT_ATTEMPT;
      }
      return attempt <= QUICK_ATTEMPTS ? STAGGER : OVERLOAD_STAGGER;
    }

    private void check(int attempt, MemberHost address, ManagedChannel channel) {
      boolean isLong = withLongAttempt.add(address);
      channels.add(channel);
      var options = CallOptions.DEFAULT.withDeadline(Waits.after(isLong ? LONG_ATTEMPT : SHORT_ATTEMPT));
      probe(channel, options).result.thenCompose(serving -> verify.apply(channel)).whenComplete((verified, error) -> {
        channels.remove(channel);
        if (error == null && search == this) {
          stop();
          onFound.accept(new Found(address, channel));
          return;
        }
        channel.shutdownNow();
        if (isLong) {
          withLongAttempt.remove(address);
        }
        if (error != null) {
          fail(attempt, Errors.from(error.getCause()));
        }
      });
    }

    private void fail(int attempt, QuorateException error) {
      if (search != this) {
        return;
      }
      // Only the latest attempt sets the time of the next one. An earlier attempt already has a successor.
      if (attempt == attempts) {
        dialAfter(Retries.backOff(attempt - 1));
      }
      onFailure.accept(error);
    }
  }
}
