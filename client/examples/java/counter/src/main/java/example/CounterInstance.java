package example;

import com.google.protobuf.StringValue;
import com.google.protobuf.UInt64Value;
import io.grpc.Server;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.stub.ServerCalls;
import io.grpc.stub.StreamObserver;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetSocketAddress;
import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.Optional;
import java.util.OptionalLong;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import quorate.client.ConfigValue;
import quorate.client.Delivery;
import quorate.client.LeaderLoop;
import quorate.client.Lock;
import quorate.client.Quorate;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.Registration;
import quorate.client.Watch;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Instance;

/**
 * One instance. It follows its configuration, holds shards, reports its load, writes the requested reports, and sums
 * the counters while it leads.
 */
final class CounterInstance implements AutoCloseable {
  private static final System.Logger LOG = System.getLogger("counter");
  private static final String ADDRESS = "127.0.0.1";
  private static final int SHARDS = 64;
  /** The requests per second at which the instance is fully loaded. */
  private static final int CAPACITY = 2000;
  private static final Duration DRAIN_WINDOW = Duration.ofSeconds(20);
  /** How long a stopping instance keeps rejecting the requests of callers that have not seen the hand-over. */
  private static final Duration LINGER = Duration.ofSeconds(1);

  private final Quorate client;
  private final Counters counters;
  private final Watch configuration;
  private final Server server;
  /** A request can arrive before {@code register} has returned. */
  private final CompletableFuture<Registration> registered = new CompletableFuture<>();
  private final LeaderLoop leader;
  private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor();
  private final Thread worker = new Thread(this::work);
  private final AtomicInteger requests = new AtomicInteger();
  private volatile long step = 1;

  CounterInstance(Quorate client, String id) throws IOException {
    this.client = client;
    counters = new Counters(client);
    configuration = client.watchConfig("counter.step", this::configure);
    var service = ServerServiceDefinition.builder("example.Counter")
        .addMethod(CounterClient.INCREMENT, ServerCalls.asyncUnaryCall(this::increment));
    server = NettyServerBuilder.forAddress(new InetSocketAddress(ADDRESS, 0)).addService(service.build()).build();
    var instance = Instance.newBuilder().setId(id).setAddress(ADDRESS).putPorts("main", server.start().getPort());
    registered.complete(client.register("counter", instance.build(), SHARDS, counters));
    leader = client.lead("/counter-leader", id.getBytes(StandardCharsets.UTF_8), this::publishTotals);
    client.ensurePath("/counter-reports");
    worker.start();
    timer.scheduleWithFixedDelay(this::reportLoad, 0, 1, TimeUnit.SECONDS);
  }

  /** Waits until the instance is closed, removed by an operator, or replaced by another process. */
  void awaitEnd() {
    registered.join().ended().join();
  }

  /** Hands the leadership and the shards over, and stops once the last request has ended. */
  @Override
  public synchronized void close() {
    if (server.isShutdown()) {
      return;
    }
    timer.shutdown();
    worker.interrupt();
    leader.close();
    registered.join().drainAndClose(DRAIN_WINDOW);
    configuration.close();
    try {
      Thread.sleep(LINGER.toMillis());
      server.shutdown().awaitTermination(5, TimeUnit.SECONDS);
    } catch (InterruptedException interrupted) {
      Thread.currentThread().interrupt();
    } finally {
      server.shutdownNow();
    }
  }

  private void increment(StringValue request, StreamObserver<UInt64Value> response) {
    requests.incrementAndGet();
    String key = request.getValue();
    if (!key.matches("[A-Za-z0-9-]+")) {
      response.onError(Status.INVALID_ARGUMENT.withDescription("a key has letters, digits and hyphens").asException());
      return;
    }
    var registration = registered.join();
    try {
      var value = registration.shardFor(key).map(shard -> counters.add(shard, key, step)).orElse(OptionalLong.empty());
      if (value.isEmpty()) {
        response.onError(registration.rejection(key));
        return;
      }
      response.onNext(UInt64Value.of(value.getAsLong()));
      response.onCompleted();
    } catch (QuorateException error) {
      response.onError(Status.UNKNOWN.withDescription(error.getMessage()).asException());
    }
  }

  private void configure(Optional<ConfigValue> value) {
    String text = value.map(ConfigValue::text).orElse("1").strip();
    if (text.matches("[1-9][0-9]{0,8}")) {
      step = Long.parseLong(text);
    } else {
      LOG.log(Level.WARNING, "ignoring counter.step, which is not a positive number of at most 9 digits: " + text);
    }
  }

  /** Runs on the leader, until the loss of its leadership interrupts it. */
  private void publishTotals(Lock leadership) throws InterruptedException {
    client.ensurePath("/counter-total");
    while (true) {
      byte[] total = Long.toString(counters.total()).getBytes(StandardCharsets.UTF_8);
      client.transaction().guard(leadership).set("/counter-total", total).commit();
      Thread.sleep(1000);
    }
  }

  /** Writes one report for each request. If this instance fails in between, another one gets the request. */
  private void work() {
    var queue = client.queue("/counter-requests");
    try {
      while (true) {
        report(queue.receive());
      }
    } catch (QuorateException error) {
      LOG.log(error.kind() == Kind.CANCELLED ? Level.DEBUG : Level.ERROR, "the worker has stopped", error);
    }
  }

  private void report(Delivery request) {
    try (request) {
      byte[] report = (request.data().toStringUtf8() + " " + counters.total()).getBytes(StandardCharsets.UTF_8);
      var transaction = client.transaction().ack(request);
      transaction.create("/counter-reports/", report, CreateMode.CREATE_MODE_PERSISTENT_SEQUENTIAL).commit();
    } catch (QuorateException error) {
      LOG.log(Level.WARNING, "failed to write a report", error);
    }
  }

  private void reportLoad() {
    try {
      registered.join().reportLoad(Math.min(requests.getAndSet(0), CAPACITY) * 1000 / CAPACITY);
    } catch (QuorateException error) {
      // An exception would cancel all later reports.
      LOG.log(Level.DEBUG, "failed to report the load", error);
    }
  }
}
