package quorate.client;

import io.grpc.Metadata;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Function;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Health;
import quorate.client.v1.Instance;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.Mode;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.ReportRequest;
import quorate.client.v1.RequestId;
import quorate.client.v1.SetModeRequest;

/**
 * An instance in the registry, and its shards. If it expires during an outage, it registers again and takes shards
 * again. If an operator removes it or a higher generation replaces it, it hands its shards over and ends.
 */
public final class Registration implements AutoCloseable {
  final Registrar registrar;
  final HeldShards shards;
  private final Calls calls;
  private final ServiceName name;
  private final String id;
  private final Task task;

  Registration(Calls calls, ServiceName name, Instance instance, HeldShards shards) {
    this.calls = calls;
    this.name = name;
    this.shards = shards;
    id = instance.getId();
    task = new Task(calls, this, "the instance " + id + " of " + name);
    registrar = new Registrar(calls, task, name, instance, shards);
    task.start(registrar::register, () -> calls.loop.execute(registrar::leave));
    task.awaitEstablished(Waits.after(calls.timeout));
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
    return task.fault();
  }

  /** Returns the shards that are loaded, valid and not revoked, in ascending order. */
  public List<Shard> shards() {
    return shards.serving();
  }

  /** Returns the key's shard if it is among {@link #shards}. This makes no request. */
  public Optional<Shard> shardFor(String key) {
    return shards.serving(numberOf(key));
  }

  /** Returns the error for a request that had no effect because its shard is elsewhere. Callers then send it again. */
  public StatusRuntimeException rejection(String key) {
    var trailers = new Metadata();
    trailers.put(ResendingCall.SHARD, Integer.toString(numberOf(key)));
    return Status.UNAVAILABLE.withDescription("this instance lacks the key's shard").asRuntimeException(trailers);
  }

  /** Reports the health of an instance that has no health check. Callers avoid a critical instance. */
  public void reportHealth(Health health, String reason) {
    report(InstanceReport.newBuilder().setHealth(health).setReason(reason));
  }

  /** Reports the load, in thousandths of the instance's capacity. The cluster stores it at most every five seconds. */
  public void reportLoad(int thousandths) {
    if (thousandths < 0) {
      throw new QuorateException(Kind.BAD_ARGUMENTS, "the load must not be negative");
    }
    report(InstanceReport.newBuilder().setLoad(thousandths));
  }

  /** Stops new traffic, and moves shards as their successors get ready. The instance is removed after the window. */
  public void drain(Duration window) {
    checkRegistered();
    var drain = SetModeRequest.newBuilder()
        .setNamespace(name.namespace())
        .setService(name.service())
        .setInstanceId(id)
        .setMode(Mode.MODE_DRAINING)
        .setDrainWindowMs(Math.toIntExact(window.toMillis()));
    Function<RequestId, SetModeRequest> withId = requestId -> drain.setRequestId(requestId).build();
    calls.await(() -> calls.write(RegistryGrpc.getSetModeMethod(), withId, Waits.after(calls.timeout)));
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
   * Deregisters the instance and hands its shards over. Those that remain after the client's timeout are lost. If the
   * instance's {@link ShardListener} calls this, it does not wait.
   */
  @Override
  public void close() {
    Waits.awaitQuietly(shards.isCalling() ? Duration.ZERO : calls.timeout, task.stop());
  }

  private int numberOf(String key) {
    if (shards.count == 0) {
      throw new IllegalStateException("the instance was registered without shards");
    }
    return Shard.of(key, shards.count);
  }

  private void report(InstanceReport.Builder report) {
    checkRegistered();
    var request = ReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    request.addReports(report.setInstanceId(id));
    if (calls.idempotent(RegistryGrpc.getReportMethod(), request.build()).getUnknown() > 0) {
      throw notRegistered();
    }
    calls.loop.execute(() -> registrar.onReported(report.build()));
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
