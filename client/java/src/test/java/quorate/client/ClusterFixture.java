package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.Deadline;
import java.io.IOException;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Objects;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.function.BooleanSupplier;
import java.util.function.Supplier;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.function.Executable;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.Instance;

/** Gives each test a chroot and a namespace of its own in the cluster that test.sh has started. */
@Timeout(value = 120, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class ClusterFixture {
  static final String MEMBER = Objects.requireNonNull(System.getenv("QUORATE_ENDPOINTS"), "run test.sh");
  static final byte[] EMPTY = new byte[0];
  /** The shortest TTL that the cluster grants. */
  static final Duration SHORT_TTL = Duration.ofSeconds(4);

  final String name = "test-" + UUID.randomUUID();
  final List<AutoCloseable> resources = new ArrayList<>();
  Quorate client;
  Relay relay;

  @BeforeEach
  void setUp() throws IOException {
    relay = new Relay(MEMBER);
    client = connect(settings(MEMBER));
    client.ensurePath("/");
  }

  @AfterEach
  void tearDown() throws Exception {
    relay.heal();
    Collections.reverse(resources);
    for (var resource : resources) {
      resource.close();
    }
    relay.close();
  }

  QuorateBuilder settings(String endpoint) {
    var patient = Quorate.builder(endpoint + "/" + name).timeout(Duration.ofSeconds(60)).ttl(Duration.ofSeconds(40));
    return patient.namespace(name);
  }

  QuorateBuilder relayed() {
    return settings(relay.endpoint());
  }

  Quorate connect(QuorateBuilder settings) {
    var connected = settings.connect();
    resources.add(connected);
    return connected;
  }

  static Instance instance(String id, int port) {
    return Instance.newBuilder().setId(id).setAddress("127.0.0.1").putPorts("main", port).build();
  }

  static <T> CompletableFuture<T> background(Supplier<T> work) {
    return CompletableFuture.supplyAsync(work, Threads.BLOCKING);
  }

  static void eventually(BooleanSupplier condition) throws InterruptedException {
    Deadline deadline = Waits.after(Duration.ofSeconds(60));
    while (!condition.getAsBoolean()) {
      assertFalse(deadline.isExpired(), "the condition is still false");
      Thread.sleep(20);
    }
  }

  static QuorateException assertFails(Kind kind, Executable call) {
    var error = assertThrows(QuorateException.class, call);
    assertEquals(kind, error.kind(), error.getMessage());
    return error;
  }

  static void assertFails(Kind kind, CompletableFuture<?> future) {
    assertFails(kind, () -> Waits.await(Waits.never(), future));
  }

  /** Runs the command-line tool, and returns its output. */
  static String quorate(String... arguments) throws IOException, InterruptedException {
    var command = new ArrayList<>(List.of(System.getenv("QUORATE"), "--timeout=60s"));
    command.addAll(List.of(arguments));
    var process = new ProcessBuilder(command).start();
    String output = new String(process.getInputStream().readAllBytes());
    assertEquals(0, process.waitFor(), new String(process.getErrorStream().readAllBytes()));
    return output;
  }
}
