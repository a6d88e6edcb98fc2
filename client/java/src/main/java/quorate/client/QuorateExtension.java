package quorate.client;

import io.grpc.Deadline;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.junit.jupiter.api.extension.AfterAllCallback;
import org.junit.jupiter.api.extension.AfterEachCallback;
import org.junit.jupiter.api.extension.BeforeAllCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.ExtensionContext;
import quorate.client.internal.concurrent.Waits;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.ReleaseRequest;

/**
 * A JUnit 5 extension that runs a real member on free ports. It starts the program that the environment variable
 * {@code QUORATED} names, or else {@code quorated} from the {@code PATH}. In a static field, it runs one member for the
 * whole class, and otherwise one for each test.
 */
public final class QuorateExtension
    implements BeforeAllCallback, AfterAllCallback, BeforeEachCallback, AfterEachCallback {
  private final String program;
  private final List<Quorate> clients = new CopyOnWriteArrayList<>();
  /** The clients from before the current test, which outlive it. */
  private List<Quorate> shared = List.of();
  private int runningTests;
  private ExtensionContext owner;
  private volatile DevServer server;

  /** Uses the program from the environment. */
  public QuorateExtension() {
    this(Path.of(System.getenv().getOrDefault("QUORATED", "quorated")));
  }

  /** Uses this {@code quorated}. */
  public QuorateExtension(Path program) {
    this.program = program.toString();
  }

  /** Returns the member's address. */
  public String endpoints() {
    if (server == null) {
      throw new IllegalStateException("the member is not running; annotate the field with @RegisterExtension");
    }
    return server.endpoint();
  }

  /** Starts to configure a client, which the test must close. */
  public QuorateBuilder builder() {
    // A cold JVM on a busy build machine needs seconds just to load gRPC.
    return Quorate.builder(endpoints()).timeout(Duration.ofMinutes(1));
  }

  /** Returns a new client, which is closed after the test. */
  public Quorate connect() {
    var client = builder().connect();
    clients.add(client);
    return client;
  }

  /** Expires a client's session with all that it holds, and waits until the client has noticed. */
  public void expire(Quorate client) {
    var expired = client.session.lease();
    if (expired.isEmpty()) {
      return;
    }
    client.calls.idempotent(LocksGrpc.getReleaseMethod(), ReleaseRequest.newBuilder().setLease(expired.get()).build());
    Deadline deadline = Waits.after(Duration.ofMinutes(1));
    while (expired.equals(client.session.lease())) {
      if (deadline.isExpired()) {
        throw new IllegalStateException("the client has not noticed the expiry", client.fault().orElse(null));
      }
      Waits.await(Waits.after(Duration.ofMillis(10)));
    }
  }

  @Override
  public synchronized void beforeAll(ExtensionContext context) throws IOException, InterruptedException {
    if (server == null) {
      server = new DevServer(program);
      owner = context;
    }
  }

  @Override
  public synchronized void beforeEach(ExtensionContext context) throws IOException, InterruptedException {
    if (runningTests++ == 0) {
      shared = List.copyOf(clients);
    }
    beforeAll(context);
  }

  @Override
  public synchronized void afterEach(ExtensionContext context) {
    // Tests may run in parallel.
    if (--runningTests == 0) {
      closeClientsExcept(shared);
    }
    afterAll(context);
  }

  @Override
  public synchronized void afterAll(ExtensionContext context) {
    if (context == owner) {
      closeClientsExcept(List.of());
      server.close();
      server = null;
    }
  }

  private void closeClientsExcept(List<Quorate> kept) {
    clients.stream().filter(client -> !kept.contains(client)).forEach(Quorate::close);
    clients.retainAll(kept);
  }
}
