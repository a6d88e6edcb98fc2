package quorate.client;

import io.grpc.Deadline;
import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.BiConsumer;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.routing.ResendingCall;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Task;
import quorate.client.v1.Health;
import quorate.client.v1.Instance;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.Mode;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.ReportRequest;
import quorate.client.v1.SetModeRequest;

/**
 * An instance in the registry, and its shards. Both outlast a lost connection, as any {@link Holding} does. If the
 * session expires, the instance registers again and takes shards again. If an operator removes it or a higher
 * generation replaces it, it hands its shards over and ends.
 */
public final class Registration implements AutoCloseable {
  private static final int MISDIRECTED_REQUEST = 421;
  /** Even with an empty window, a working cluster gets this long to remove the instance. */
  private static final Duration STOP_TIME_MIN = Duration.ofSeconds(2);

  final HeldShards shards;
  private final Registrar registrar;
  private final Session session;
  private final Calls calls;
  private final ServiceName name;
  private final String id;
  private final Task task;

  Registration(Session session, ServiceName name, Instance instance, HeldShards shards) {
    this.session = session;
    calls = session.calls;
    this.name = name;
    this.shards = shards;
    id = instance.getId();
    task = new Task(calls, this, "the instance " + id + " of " + name);
    registrar = new Registrar(session, task, name, instance, shards);
    task.start(registrar::register, () -> calls.loop.execute(registrar::leave));
    task.awaitEstablished(Waits.after(calls.timeout), this::fault);
  }

  /** Returns whether the instance is known to be registered. It turns true again after an outage. */
  public boolean isValid() {
    return !remaining().isZero();
  }

  /** Returns how long the instance stays registered without a further renewal. */
  public Duration remaining() {
    return registrar.remaining();
  }

  /** Returns a future that completes once the instance is closed, removed or replaced, or fails with a final error. */
  public CompletableFuture<Void> ended() {
    return task.ended.future();
  }

  /** Returns the error from which the registration is trying to recover. */
  public Optional<QuorateException> fault() {
    return task.fault().or(() -> task.finished.isDone() ? Optional.empty() : session.fault());
  }

  /** Returns the shards that are loaded, valid and not revoked, in ascending order. */
  public List<Shard> shards() {
    return shards.serving();
  }

  /**
   * Returns the key's shard if it is among {@link #shards}. This makes no request.
   *
   * @throws IllegalStateException if the instance was registered without shards
   */
  public Optional<Shard> shardFor(String key) {
    return shards.serving(numberOf(key));
  }

  /**
   * Returns the error for a request that had no effect because its shard is elsewhere. Callers then send it again.
   *
   * @throws IllegalStateException if the instance was registered without shards
   */
  public StatusRuntimeException rejection(String key) {
    var trailers = new Metadata();
    trailers.put(ResendingCall.SHARD, Integer.toString(numberOf(key)));
    return Status.UNAVAILABLE.withDescription("this instance lacks the key's shard").asRuntimeException(trailers);
  }

  /**
   * Does the same for HTTP: sets the header that names the key's shard, and returns the status. In a servlet, write
   * {@code response.setStatus(registration.reject(key, response::setHeader))}.
   */
  public int reject(String key, BiConsumer<String, String> setHeader) {
    setHeader.accept(ResendingCall.SHARD.name(), Integer.toString(numberOf(key)));
    return MISDIRECTED_REQUEST;
  }

  /**
   * Reports the health of an instance that has no health check. Callers avoid a critical instance.
   *
   * @throws QuorateException {@code SESSION_EXPIRED} while the instance is not registered
   */
  public void reportHealth(Health health, String reason) {
    report(InstanceReport.newBuilder().setHealth(health).setReason(reason));
  }

  /**
   * Reports the load, in thousandths of the instance's capacity. The cluster stores it at most every five seconds.
   *
   * @throws QuorateException {@code SESSION_EXPIRED} while the instance is not registered
   */
  public void reportLoad(int thousandths) {
    if (thousandths < 0) {
      throw new QuorateException(Kind.BAD_ARGUMENTS, "the load must not be negative");
    }
    report(InstanceReport.newBuilder().setLoad(thousandths));
  }

  /**
   * Stops new traffic, and moves shards as their successors get ready. The instance is removed after the window.
   *
   * @throws QuorateException {@code SESSION_EXPIRED} while the instance is not registered
   */
  public void drain(Duration window) {
    drain(window, calls.timeout);
  }

  private void drain(Duration window, Duration timeout) {
    checkRegistered();
    var drain = SetModeRequest.newBuilder()
        .setNamespace(name.namespace())
        .setService(name.service())
        .setInstanceId(id)
        .setMode(Mode.MODE_DRAINING)
        .setDrainWindowMs(Math.toIntExact(window.toMillis()));
    calls.idempotentWrite(RegistryGrpc.getSetModeMethod(), drain.build(), timeout);
    calls.loop.execute(registrar::onDraining);
  }

  /**
   * Returns a future that completes once the instance has no shard left after {@link #drain}, or has ended. Callers
   * notice a drain with a short delay, so let the server finish its requests afterwards.
   */
  public CompletableFuture<Void> drained() {
    return registrar.drained.future();
  }

  /**
   * Drains the instance, waits for its shards to move, and closes it. This returns within the window, of which the last
   * tenth is for closing, or within 2 s if the window is shorter. If the drain fails, as in an outage, this logs the
   * error and still closes the instance, in the background if necessary.
   */
  public void drainAndClose(Duration window) {
    Duration limit = Collections.max(List.of(window, STOP_TIME_MIN));
    Deadline closedBy = Waits.after(limit);
    Deadline drainedBy = Waits.after(limit.minus(limit.dividedBy(10)));
    try {
      drain(window, Collections.min(List.of(Waits.until(drainedBy), calls.timeout)));
      Waits.await(drainedBy.minimum(Waits.after(window)), drained());
    } catch (QuorateException error) {
      Log.LOGGER.log(Level.WARNING, "closing the instance " + id + " without a drain: " + error.getMessage());
    } finally {
      close(Collections.min(List.of(Waits.until(closedBy), calls.timeout)));
    }
  }

  /**
   * Deregisters the instance and hands its shards over. Those that remain after the client's timeout are lost. If the
   * instance's {@link ShardListener} calls this, it does not wait.
   */
  @Override
  public void close() {
    close(calls.timeout);
  }

  private void close(Duration limit) {
    Waits.awaitQuietly(shards.isCalling() ? Duration.ZERO : limit, task.stop());
  }

  private int numberOf(String key) {
    if (shards.count == 0) {
      throw new IllegalStateException("the instance was registered without shards");
    }
    return Shard.of(key, shards.count);
  }

  private void report(InstanceReport.Builder values) {
    checkRegistered();
    InstanceReport report = values.setInstanceId(id).build();
    var request = ReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    long mark = registrar.pendingOf(report).mark();
    var response = calls.idempotent(RegistryGrpc.getReportMethod(), request.addReports(report).build());
    if (response.getUnknown() > 0) {
      throw notRegistered();
    }
    calls.loop.execute(() -> registrar.onReported(report, response, mark));
  }

  /** The id may belong to a successor by now. */
  private void checkRegistered() {
    if (!isValid()) {
      throw notRegistered();
    }
  }

  private QuorateException notRegistered() {
    return new QuorateException(Kind.SESSION_EXPIRED, "the instance " + id + " of " + name + " is not registered");
  }
}
