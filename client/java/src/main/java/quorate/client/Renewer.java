package quorate.client;

import io.grpc.Deadline;
import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Lease;
import quorate.client.v1.LocksGrpc;
import quorate.client.v1.ReleaseRequest;
import quorate.client.v1.RenewRequest;
import quorate.client.v1.RenewResponse;
import quorate.client.v1.ShardsGrpc;

/** Renews one lease of a registration, one call at a time, so that responses arrive in order. */
final class Renewer {
  final Lease lease;
  private final Calls calls;
  private volatile Validity validity;
  private RenewResponse previous = RenewResponse.getDefaultInstance();
  private Rpc<?, ?> waiting;
  private boolean mayWait;

  Renewer(Calls calls, Lease lease) {
    this.calls = calls;
    this.lease = lease;
    validity = new Validity(calls.loop);
  }

  Duration ttl() {
    return Duration.ofMillis(lease.getTtlMs());
  }

  Validity validity() {
    return validity;
  }

  /** Renews the lease, and waits a while for a change. The result is empty if {@link #wake} has ended that wait. */
  Pending<Optional<RenewResponse>> renew(RenewRequest.Builder request) {
    // A fault can strike two waits after the last confirmed request was sent, so waits are short.
    int waitMillis = mayWait ? (int) Math.min(lease.getTtlMs() / 10, Session.RESTORE_GRACE.toMillis() / 6) : 0;
    request.setLease(lease).setKnownDigest(previous.getDigest()).setWaitMs(waitMillis);
    // The cluster may renew the lease as soon as the request is sent, so validity counts from here.
    long sent = System.nanoTime();
    Deadline deadline = Waits.after(ttl().dividedBy(4).plusMillis(waitMillis));
    var call = calls.connection.call(ShardsGrpc.getRenewMethod(), request.build(), deadline, null);
    // After a failure or a wake-up, the next call neither waits nor is woken, so that the validity advances.
    waiting = mayWait ? call : null;
    mayWait = true;
    var renewal = new Pending<Optional<RenewResponse>>();
    call.then(held -> {
      if (!held.getWarning().isEmpty() && !held.getWarning().equals(previous.getWarning())) {
        Callbacks.LISTENERS.execute(() -> Task.LOG.log(Level.WARNING, lease.getPath() + ": " + held.getWarning()));
      }
      previous = held;
      validity = validity.renewedUntil(sent + TimeUnit.MILLISECONDS.toNanos(held.getValidMs()));
      renewal.result.complete(Optional.of(held));
    }, error -> {
      mayWait = false;
      if (error.kind() == Kind.CANCELLED && !calls.connection.isClosed()) {
        renewal.result.complete(Optional.empty());
      } else {
        renewal.giveUp(error);
      }
    });
    return renewal;
  }

  /** Ends the current wait, because there is something to report. */
  void wake() {
    mayWait = false;
    if (waiting != null) {
      waiting.cancel();
    }
  }

  /** Ends the lease. The result succeeds even if it must be left to expire. */
  CompletableFuture<Void> release() {
    var request = ReleaseRequest.newBuilder().setLease(lease).build();
    return calls.idempotentAsync(LocksGrpc.getReleaseMethod(), request).handle((response, error) -> {
      if (error != null) {
        calls.retryLog.report("cannot release " + lease.getPath() + "; it will expire", QuorateException.from(error));
      }
      return null;
    });
  }
}
