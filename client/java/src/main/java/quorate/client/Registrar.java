package quorate.client;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Optional;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Adjustments;
import quorate.client.v1.DeregisterRequest;
import quorate.client.v1.Instance;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.Lease;
import quorate.client.v1.RegisterRequest;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.RenewRequest;
import quorate.client.v1.RenewResponse;

/** Keeps the instance of a {@link Registration} registered, with one lease after another. It runs on the loop. */
final class Registrar {
  final Signal drained = new Signal();
  private final Calls calls;
  private final Task task;
  private final ServiceName name;
  private final Instance.Builder instance;
  private final HeldShards shards;
  /** Null between two leases. */
  private volatile Renewer renewer;
  private volatile boolean isRegistered;
  /** An operator's drain and weight, for the next lease. Null unless the last renewal had them. */
  private Adjustments adjustments;
  private boolean isLeaving;
  private boolean isDraining;
  private boolean mayHaveOrphan;

  Registrar(Calls calls, Task task, ServiceName name, Instance instance, HeldShards shards) {
    this.calls = calls;
    this.task = task;
    this.name = name;
    this.shards = shards;
    this.instance = instance.toBuilder();
    if (instance.getGeneration() == 0) {
      this.instance.setGeneration(Generations.next());
    }
    task.finished.whenComplete((result, error) -> drained.fire(null));
  }

  Duration remaining() {
    Renewer current = renewer;
    return current != null && isRegistered ? current.validity().remaining() : Duration.ZERO;
  }

  Optional<Lease> lease() {
    return Optional.ofNullable(renewer).map(current -> current.lease);
  }

  /** Gets a new lease. The call is never cancelled, because only its response lets the client release the lease. */
  void register() {
    if (isLeaving) {
      task.finish(null);
      return;
    }
    var request = RegisterRequest.newBuilder()
        .setNamespace(name.namespace())
        .setService(name.service())
        .setInstance(instance)
        .setTtlMs((int) calls.ttl.toMillis())
        .setResume(task.established.isDone() || !Generations.wasClosed(name, instance.build()));
    if (adjustments != null) {
      request.setAdjustments(adjustments);
    }
    var call = calls.write(
        RegistryGrpc.getRegisterMethod(), id -> request.setRequestId(id).build(), Waits.after(calls.timeout));
    call.onHindered = task::interrupted;
    call.then(response -> {
      for (String warning : response.getWarningsList()) {
        Callbacks.LISTENERS.execute(() -> Task.LOG.log(Level.WARNING, warning));
      }
      mayHaveOrphan = false;
      renewer = new Renewer(calls, response.getLease());
      isRegistered = true;
      if (isLeaving) {
        endLease(null);
      } else {
        renew(renewer);
      }
    }, this::onLeaseFailed);
  }

  /** Removes the instance, which revokes its shards. */
  void leave() {
    if (isLeaving || task.finished.isDone()) {
      return;
    }
    isLeaving = true;
    if (task.established.isDone()) {
      Generations.onClosed(name, instance.build());
    }
    if (renewer == null || shards.count == 0) {
      endLease(null);
      return;
    }
    calls.loop.atMost(calls.timeout, task.finished).thenRun(() -> endLease(null));
    // The lease keeps the call from removing a successor.
    var removal = DeregisterRequest.newBuilder()
        .setNamespace(name.namespace())
        .setService(name.service())
        .setInstanceId(instance.getId())
        .setLease(renewer.lease);
    calls.idempotentAsync(RegistryGrpc.getDeregisterMethod(), removal.build());
  }

  void onDraining() {
    isDraining = true;
    if (renewer == null) {
      drained.fire(null);
      return;
    }
    renewer.wake();
  }

  /** Keeps a report for the next lease, in case the cluster has forgotten the instance by then. */
  void onReported(InstanceReport report) {
    if (report.hasHealth()) {
      instance.setHealth(report.getHealth()).setReason(report.getReason());
    }
    if (report.hasLoad()) {
      instance.setLoad(report.getLoad());
    }
  }

  private void renew(Renewer current) {
    if (renewer != current) {
      return;
    }
    // The response to an earlier request may lack a grant that came just before the drain.
    boolean followsDrain = isDraining;
    current.renew(shards.report(current.ttl())).then(renewal -> {
      if (renewer == current && renewal.isPresent()) {
        onRenewed(renewal.get(), followsDrain);
      }
      calls.loop.execute(() -> renew(current));
    }, error -> {
      if (renewer == current && Retries.mayLackWatch(error) && shards.count > 0 && task.established.isDone()) {
        renewWithoutMoves(current, error);
      } else {
        onRenewalFailed(current, error);
      }
    });
  }

  private void onRenewed(RenewResponse held, boolean followsDrain) {
    isRegistered = held.getRegistered();
    adjustments = held.hasAdjustments() ? held.getAdjustments() : null;
    shards.update(held, renewer);
    task.succeeded();
    if (held.getShardsCount() == 0 && followsDrain) {
      drained.fire(null);
    }
    if (held.getShardsCount() == 0 && !isRegistered) {
      endLease(null);
    }
  }

  /**
   * Members of release 0.7.0 need a free watch to renew a lease with shards. A plain renewal needs none, and keeps the
   * shards too, because the cluster deletes a granted claim only when its holder releases it.
   */
  private void renewWithoutMoves(Renewer current, QuorateException limit) {
    current.renew(RenewRequest.newBuilder()).then(renewal -> {
      if (renewer != current) {
        return;
      }
      renewal.ifPresent(held -> isRegistered = held.getRegistered());
      if (!isRegistered) {
        shards.revokeAll();
      }
      if (!isRegistered && shards.areReleased()) {
        endLease(null);
      } else {
        current.wake();
        task.retryLater(limit, () -> renew(current));
      }
    }, error -> onRenewalFailed(current, error));
  }

  private void onRenewalFailed(Renewer current, QuorateException error) {
    if (renewer != current) {
      return;
    }
    // An outage takes the shards too, and must not keep the process from stopping.
    if (isDraining && current.validity().hasEnded()) {
      drained.fire(null);
    }
    task.failed(error, () -> renew(current), this::endLease);
  }

  /** Releases the lease. Without an error, that ends the registration. */
  private void endLease(QuorateException error) {
    Renewer ending = renewer;
    if (ending == null) {
      return;
    }
    renewer = null;
    ending.wake();
    // A listener that is still working keeps the time that the last renewal has promised it.
    Duration timeToStop = shards.areReleased() ? Duration.ZERO : ending.ttl();
    ending.validity().end();
    var unloaded = shards.loseAll();
    if (isDraining) {
      drained.fire(null);
    }
    // There is nothing to release, and a slow listener must not delay the return of the other shards.
    if (error != null && error.kind() == Kind.SESSION_EXPIRED) {
      onLeaseFailed(error);
      return;
    }
    calls.loop.atMost(timeToStop, unloaded).thenCompose(stopped -> ending.release()).thenRun(() -> {
      if (error == null) {
        task.finish(null);
      } else {
        onLeaseFailed(error);
      }
    });
  }

  private void onLeaseFailed(QuorateException error) {
    // With NO_NODE, the instance was removed or replaced while it was cut off.
    if (isLeaving || (error.kind() == Kind.NO_NODE && task.established.isDone())) {
      task.finish(null);
      return;
    }
    // An attempt whose response was lost occupies the id until its lease expires.
    mayHaveOrphan |= error.kind() == Kind.OUTCOME_UNKNOWN;
    boolean isOccupied = error.kind() == Kind.NODE_EXISTS && mayHaveOrphan;
    boolean needsLease = isOccupied || error.kind() == Kind.SESSION_EXPIRED;
    var reason = needsLease ? new QuorateException(Kind.UNAVAILABLE, "the lease has ended", error) : error;
    task.failed(reason, this::register, task::finish);
  }
}
