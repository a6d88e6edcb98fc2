import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptor;
import io.grpc.ClientInterceptors;
import io.grpc.Context;
import io.grpc.InsecureChannelCredentials;
import io.grpc.MethodDescriptor;
import io.grpc.ServerServiceDefinition;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.ServerCalls;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.channels.AsynchronousCloseException;
import java.nio.channels.spi.AbstractInterruptibleChannel;
import java.nio.file.Path;
import java.time.Duration;
import java.time.Instant;
import java.time.temporal.ChronoUnit;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executors;
import java.util.concurrent.ScheduledExecutorService;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.ThreadPoolExecutor;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.LockSupport;
import java.util.concurrent.locks.ReentrantLock;
import java.util.zip.CRC32;
import quorate.client.ConnectionState;
import quorate.client.Delivery;
import quorate.client.Holding;
import quorate.client.LeasedNode;
import quorate.client.Quorate;
import quorate.client.QuorateException;
import quorate.client.Registration;
import quorate.client.Service;
import quorate.client.Shard;
import quorate.client.ShardListener;
import quorate.client.TreeCache;
import quorate.client.v1.Health;
import quorate.client.v1.Instance;

/** Exposes the Java library through the protocol in ../README.md. */
public final class Driver {
  private static final Duration TIMEOUT = Duration.ofSeconds(30);
  private static final int WRITERS = 128;
  private static final MethodDescriptor.Marshaller<StringValue> TEXT = ProtoUtils.marshaller(StringValue.of(""));
  private static final MethodDescriptor<StringValue, StringValue> IDENTIFY = MethodDescriptor.newBuilder(TEXT, TEXT)
      .setFullMethodName("test.Driver/Identify").setType(MethodDescriptor.MethodType.UNARY).build();

  private final Quorate client;
  private final Instance instance;
  private final Map<String, Holding> latest = new ConcurrentHashMap<>();
  private final Map<Holding, Long> lastValid = new HashMap<>();
  private final Map<String, Thread> waiters = new HashMap<>();
  private final Map<String, Registration> registrations = new HashMap<>();
  private final Map<String, Service> services = new HashMap<>();
  private final Map<String, Channel> channels = new HashMap<>();
  private final Map<String, TreeCache> caches = new ConcurrentHashMap<>();
  private final ScheduledExecutorService timer = Executors.newSingleThreadScheduledExecutor();
  // These start early, because the process may later be unable to start a thread.
  private final ThreadPoolExecutor writers = (ThreadPoolExecutor) Executors.newFixedThreadPool(WRITERS);
  private final List<Thread> callers = new ArrayList<>();
  // The monitor of System.out is unfair, and can starve a caller on a busy machine.
  private final ReentrantLock output = new ReentrantLock(true);
  // Callbacks need this lock, which the thread that runs the commands holds in the mode `block`.
  private final ReentrantLock application = new ReentrantLock();
  private volatile String mode = "return";
  private volatile boolean isStopping;

  private Driver(String[] arguments) throws IOException {
    String id = arguments[1];
    var service = ServerServiceDefinition.builder("test.Driver");
    service.addMethod(IDENTIFY, ServerCalls.asyncUnaryCall((request, response) -> {
      response.onNext(StringValue.of(id));
      response.onCompleted();
    }));
    var server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0)).addService(service.build());
    int port = server.build().start().getPort();
    instance = Instance.newBuilder().setId(id).setAddress("127.0.0.1").putPorts("main", port).build();
    var settings = Quorate.builder(arguments[0]).timeout(TIMEOUT).ttl(Duration.ofMillis(Long.parseLong(arguments[2])));
    client = (arguments.length > 3 ? settings.authFile(Path.of(arguments[3])) : settings).connect();
    writers.prestartAllCoreThreads();
    timer.scheduleWithFixedDelay(this::sample, 0, 50, TimeUnit.MILLISECONDS);
  }

  public static void main(String[] arguments) throws IOException, InterruptedException {
    try (var input = new Scanner(System.in)) {
      var driver = new Driver(arguments);
      System.out.println("ok");
      while (input.hasNextLine()) {
        try {
          System.out.println(("ok " + driver.run(input.nextLine().split(" "))).strip());
        } catch (RuntimeException | AssertionError error) {
          report(error);
        }
      }
    } catch (RuntimeException error) {
      report(error);
    }
    System.exit(0);
  }

  private static void report(Throwable error) {
    System.err.println(error);
    System.out.println("error " + kindOf(error));
  }

  private static String kindOf(Throwable error) {
    return error instanceof QuorateException typed ? typed.kind().toString() : "OTHER";
  }

  private String run(String[] words) throws InterruptedException {
    String name = words[1];
    switch (words[0]) {
      case "set" -> {
        return Integer.toString(client.set(name, words[2].getBytes(), Quorate.ANY_VERSION).getVersion());
      }
      case "owner" -> {
        return services.computeIfAbsent(name, client::follow).owner(words[2]).orElseThrow().id();
      }
      case "call" -> {
        return words.length > 2 ? call(name, Quorate.key(words[2])) : call(name);
      }
      case "cached" -> {
        return describe(caches.get(name));
      }
      case "stale" -> {
        return Boolean.toString(caches.get(name).isStale());
      }
      case "connected" -> {
        return Boolean.toString(client.state() == ConnectionState.CONNECTED);
      }
      case "report" -> registrations.get(name)
          .reportHealth(words[2].equals("passing") ? Health.HEALTH_PASSING : Health.HEALTH_CRITICAL, "");
      case "load" -> registrations.get(name).reportLoad(Integer.parseInt(words[2]));
      case "mirror" -> caches.put(name, client.cache(name, (path, node) -> mirror(name)));
      case "config" -> client.watchConfig(name, value -> {
        value.ifPresent(current -> System.out.println("saw " + current.text()));
        callback();
      });
      case "write" -> writers.execute(() -> write(name, Long.parseLong(words[2])));
      case "queue" -> new Thread(() -> takeTurn(name)).start();
      case "lead" -> lead(name);
      case "keep" -> client.keepEphemeral(name, new byte[0]);
      case "callbacks" -> setMode(name);
      case "close" -> client.close();
      case "cache" -> caches.put(name, client.cache(name));
      case "watch" -> watch(name);
      case "callers" -> startCallers(name, Integer.parseInt(words[2]), List.of(words).subList(3, words.length));
      case "stop" -> stopCallers();
      case "observe" -> client.watchLeader(name,
          leader -> System.out.println("saw " + leader.map(each -> each.getData().toStringUtf8()).orElse("nobody")));
      case "ephemeral" -> began(name, client.ephemeral(name, new byte[0]));
      case "lock" -> startWaiter(name, () -> began(name, words.length == 2 ? client.lock(name)
          : words[2].equals("read") ? client.readLock(name) : client.acquirePermit(name, Integer.parseInt(words[2]))));
      case "put" -> client.queue(name).put(words[2].getBytes());
      case "receive" -> startWaiter(name, () -> receive(name, words[2]));
      case "revise" -> writers.execute(() -> revise(name));
      case "unlock" -> unlock(name);
      case "register" -> register(name, Integer.parseInt(words[2]));
      case "leave" -> registrations.remove(name).close();
      case "fenced" -> client.transaction().guard(latest.get(name)).set(words[2], words[3].getBytes()).commit();
      default -> throw new IllegalArgumentException("unknown command: " + words[0]);
    }
    return "";
  }

  private void setMode(String next) {
    if (mode.equals("block")) {
      application.unlock();
    }
    mode = next;
    if (mode.equals("block")) {
      application.lock();
    }
  }

  /** Stands for the application's work in a callback. */
  private void callback() {
    application.lock();
    application.unlock();
    if (mode.equals("throw")) {
      throw new AssertionError("the application has a bug");
    }
    if (mode.equals("slow")) {
      sleepUninterruptibly(80);
    }
  }

  private static void sleepUninterruptibly(long millis) {
    new CompletableFuture<Void>().completeOnTimeout(null, millis, TimeUnit.MILLISECONDS).join();
  }

  /** Hangs in the mode `hang`. As with a FileChannel, interrupting a writer then waits for the disk too. */
  private final class Disk extends AbstractInterruptibleChannel {
    void write() throws AsynchronousCloseException {
      begin();
      sleepUninterruptibly(50);
      awaitDisk();
      end(true);
    }

    @Override
    protected void implCloseChannel() {
      awaitDisk();
    }

    private void awaitDisk() {
      while (mode.equals("hang")) {
        sleepUninterruptibly(50);
      }
    }
  }

  private void lead(String path) {
    client.lead(path, new byte[0], leadership -> {
      began(path, leadership);
      var disk = new Disk();
      while (true) {
        disk.write();
      }
    });
  }

  private void takeTurn(String path) {
    try (var lock = client.lock(path)) {
      began(path, lock);
      ended(path, lock);
    }
  }

  private void mirror(String path) {
    // The listener may run before `cache` has returned.
    if (caches.containsKey(path)) {
      var values = caches.get(path).nodes().values().stream().map(node -> node.data().toStringUtf8().strip());
      System.out.println("mirrored " + path + " " + String.join(" ", values.toList()));
    }
    callback();
  }

  private void write(String path, long timeoutMillis) {
    String result = attempt(timeoutMillis, () -> client.create(path, new byte[0]));
    String found = result.equals("OK") ? "unread" : switch (attempt(timeoutMillis, () -> client.get(path))) {
      case "OK" -> "present";
      case "NO_NODE" -> "absent";
      default -> "unread";
    };
    System.out.println("wrote " + path + " " + result + " " + found);
  }

  /** Returns OK, or the kind of the call's error. */
  private String attempt(long timeoutMillis, Runnable call) {
    try (var deadline = Context.current().withDeadlineAfter(timeoutMillis, TimeUnit.MILLISECONDS, timer)) {
      deadline.run(call);
      return "OK";
    } catch (RuntimeException error) {
      return kindOf(error);
    }
  }

  private void startCallers(String parent, int registers, List<String> timeouts) {
    for (String timeout : timeouts) {
      int caller = callers.size();
      callers.add(new Thread(() -> runCaller(caller, parent + "/" + caller % registers, Long.parseLong(timeout))));
    }
    callers.forEach(Thread::start);
  }

  private void stopCallers() throws InterruptedException {
    isStopping = true;
    for (Thread caller : callers) {
      caller.join();
    }
  }

  private void runCaller(int caller, String path, long timeoutMillis) {
    var random = ThreadLocalRandom.current();
    int known = 0;
    for (int count = 0; !isStopping; count++) {
      LockSupport.parkNanos(random.nextLong(300_000_000));
      String kind = List.of("get", "set", "cas").get(random.nextInt(3));
      String value = instance.getId() + "-" + caller + "-" + count;
      int before = known;
      String result;
      var deadline = Context.current().withDeadlineAfter(timeoutMillis, TimeUnit.MILLISECONDS, timer);
      var outer = deadline.attach();
      long start = now();
      try {
        if (kind.equals("get")) {
          var node = client.get(path);
          value = node.getData().toStringUtf8();
          known = node.getStat().getVersion();
        } else {
          known = client.set(path, value.getBytes(), kind.equals("cas") ? known : Quorate.ANY_VERSION).getVersion();
        }
        result = Integer.toString(known);
      } catch (RuntimeException error) {
        result = kindOf(error);
      } finally {
        deadline.detachAndCancel(outer, null);
      }
      var event = "called %d %s %s %s %d %d %d %s".formatted(caller, kind, path, value, before, start, now(), result);
      output.lock();
      System.out.println(event);
      output.unlock();
    }
  }

  private static String describe(TreeCache cache) {
    var words = new StringBuilder(cache.isStale() ? "stale" : "current");
    cache.nodes().forEach((path, node) -> {
      var checksum = new CRC32();
      checksum.update(node.data().toByteArray());
      words.append(" %s:%d:%d".formatted(path, node.stat().getVersion(), checksum.getValue()));
    });
    return words.toString();
  }

  private void watch(String path) {
    var watch = client.watch(path, client.get(path).getZxid(), event -> {
      System.out.println("changed " + event.getPath() + " " + event.getStat().getVersion());
      callback();
    });
    watch.ended().whenComplete((result, error) -> System.out.println("gap " + path));
  }

  private void startWaiter(String path, Runnable wait) {
    waiters.put(path, new Thread(wait));
    waiters.get(path).start();
  }

  private void receive(String path, String done) {
    try (var job = client.queue(path).receive()) {
      String data = job.data().toStringUtf8();
      began(path + "/" + data, job);
      try {
        job.lost().get();
      } catch (InterruptedException | ExecutionException unlocked) {
        ended(path + "/" + data, job);
        client.transaction().ack(job).create(done + "/" + data + "-" + job.attempt(), new byte[0]).commit();
      }
    }
  }

  private void revise(String name) {
    client.putConfigIf(name, "a".getBytes(), 0);
    client.putConfigIf(name, "b".getBytes(), 1);
    client.rollBackConfig(name, 1);
    var values = client.configHistory(name).stream().map(revision -> revision.value().text()).toList();
    client.deleteConfig(name);
    System.out.println("saw " + String.join(",", values));
  }

  private void unlock(String path) throws InterruptedException {
    waiters.get(path).interrupt();
    waiters.remove(path).join();
    if (latest.get(path) instanceof LeasedNode lock) {
      ended(path, lock);
      lock.close();
    }
  }

  private void register(String service, int shards) {
    registrations.put(service, client.register(service, instance, shards, new ShardListener() {
      @Override
      public void load(Shard shard) {
        callback();
        began(service + "/" + shard.number(), shard);
      }

      @Override
      public void unload(Shard shard) {
        ended(service + "/" + shard.number(), shard);
      }
    }));
  }

  private String call(String service, ClientInterceptor... interceptors) {
    var channel = channels.computeIfAbsent("quorate:///" + service,
        target -> client.channelBuilder(target, InsecureChannelCredentials.create()).build());
    var options = CallOptions.DEFAULT.withDeadlineAfter(TIMEOUT);
    var intercepted = ClientInterceptors.intercept(channel, interceptors);
    return ClientCalls.blockingUnaryCall(intercepted, IDENTIFY, options, StringValue.of("")).getValue();
  }

  private synchronized void began(String name, Holding holding) {
    latest.put(name, holding);
    lastValid.put(holding, now());
    System.out.println("began " + name + " " + tokenOf(holding) + " " + lastValid.get(holding));
    holding.lost().thenRun(() -> {
      long started = now();
      System.out.println("notified " + name + " " + started);
      ended(name, holding);
      callback();
    });
  }

  private synchronized void ended(String name, Holding holding) {
    sample();
    if (lastValid.containsKey(holding)) {
      System.out.println("ended " + name + " " + tokenOf(holding) + " " + lastValid.remove(holding));
    }
  }

  private static long tokenOf(Holding holding) {
    return holding instanceof Delivery job ? job.attempt() : holding.token();
  }

  private synchronized void sample() {
    long now = now();
    lastValid.replaceAll((holding, before) -> holding.isValid() ? now : before);
  }

  private static long now() {
    return ChronoUnit.MICROS.between(Instant.EPOCH, Instant.now());
  }
}
