package quorate.client;

import java.lang.System.Logger.Level;
import java.time.Duration;
import java.util.concurrent.atomic.AtomicLong;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Signal;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.session.ClaimTable;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Task;
import quorate.client.v1.Claim;
import quorate.client.v1.Instance;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.Notice;
import quorate.client.v1.ReportResponse;

/** Keeps the instance of a {@link Registration} registered, with one claim after another. It runs on the loop. */
final class Registrar {
  private static final AtomicLong LAST_GENERATION = new AtomicLong();

  final Signal drained = new Signal();
  private final PendingReport health;
  private final PendingReport load;
  private final Session session;
  private final Task task;
  private final ServiceName name;
  private final Instance.Builder instance;
  private final HeldShards shards;
  /** Null between two claims. */
  private Attempt attempt;
  /** The latest notice of a registered instance, whose drain and weight the next claim restores. */
  private Notice latest = Notice.getDefaultInstance();
  private volatile boolean isRegistered;
  private boolean isLeaving;
  private boolean isDraining;
  /** Whether a notice has shown that drain. An operator may replace it with maintenance afterwards. */
  private boolean hasSeenDrain;

  Registrar(Session session, Task task, ServiceName name, Instance instance, HeldShards shards) {
    ClaimTable.checkSize(instance);
    this.session = session;
    this.task = task;
    this.name = name;
    this.shards = shards;
    health = new PendingReport(session.calls, name, () -> !remaining().isZero());
    load = new PendingReport(session.calls, name, () -> !remaining().isZero());
    this.instance = instance.toBuilder();
    if (instance.getGeneration() == 0) {
      this.instance.setGeneration(LAST_GENERATION.updateAndGet(last -> Math.max(last + 1, System.currentTimeMillis())));
    }
    task.finished.whenComplete((result, error) -> drained.fire(null));
  }

  Duration remaining() {
    Duration remaining = session.remaining();
    return isRegistered ? remaining : Duration.ZERO;
  }

  void register() {
    if (!isLeaving) {
      attempt = new Attempt();
      session.claims.add(attempt);
    }
  }

  /** Removes the instance, which revokes its shards. Those that remain after the client's timeout are lost. */
  void leave() {
    isLeaving = true;
    if (attempt == null) {
      task.finish(null);
    } else if (shards.count == 0 || !task.established.isDone()) {
      attempt.release();
    } else {
      session.calls.loop.atMost(session.calls.timeout, task.finished).thenRun(attempt::release);
      session.claims.end(attempt, Claim.Intent.INTENT_LEAVE);
    }
  }

  void onDraining() {
    isDraining = true;
    checkDrained();
  }

  PendingReport pendingOf(InstanceReport report) {
    return report.hasHealth() ? health : load;
  }

  /** Keeps a report for the next claim, in case the cluster has forgotten the instance by then. */
  void onReported(InstanceReport report, ReportResponse response, long mark) {
    pendingOf(report).onReported(report, response, mark);
    if (report.hasHealth()) {
      instance.setHealth(report.getHealth()).setReason(report.getReason());
    }
    if (report.hasLoad()) {
      instance.setLoad(report.getLoad());
    }
  }

  private void checkDrained() {
    // A notice from before the drain may lack a grant that is still on its way.
    hasSeenDrain |= isDraining && latest.getAdjustments().hasDrainWindowMs();
    boolean hasNoShards = hasSeenDrain && latest.getShardsCount() == 0;
    // An outage takes the shards too, and must not keep the process from stopping.
    if (isDraining && (hasNoShards || attempt == null || session.remaining().isZero())) {
      drained.fire(null);
    }
  }

  /** Handles the end of a claim. The error is null after a release or an expiry. */
  private void onClaimEnded(QuorateException error) {
    attempt = null;
    isRegistered = false;
    shards.reset();
    checkDrained();
    boolean wasRemoved = error != null && error.kind() == Kind.NO_NODE && task.established.isDone();
    if (isLeaving || wasRemoved || latest.getDeregistered()) {
      task.finish(null);
    } else if (error == null) {
      register();
    } else {
      task.failed(error, this::register, task::finish);
    }
  }

  private final class Attempt extends ClaimTable.Entry {
    private final Instance claimed = instance.build();
    private final Notice previous = latest;
    private boolean isReleasing;

    @Override
    protected Claim.Builder subject() {
      var claim = shards.report().setNamespace(name.namespace()).setService(name.service()).setInstance(claimed);
      if (previous.hasAdjustments()) {
        claim.setAdjustments(previous.getAdjustments());
      }
      return Claim.newBuilder().setInstance(claim);
    }

    @Override
    protected void onNotice(Notice notice) {
      QuorateException error = notice.hasError() ? Errors.from(notice.getError(), 0) : null;
      if (notice.getState() == Notice.State.STATE_ENDED) {
        onClaimEnded(error);
      } else if (notice.getState() == Notice.State.STATE_REVOKED) {
        task.warn(error);
        release();
      } else if (notice.getState() == Notice.State.STATE_HELD && !isReleasing) {
        onHeld(notice, error);
      }
    }

    @Override
    protected void onLapsed() {
      shards.loseAll();
      checkDrained();
    }

    @Override
    protected void onExpired() {
      onClaimEnded(null);
    }

    private void onHeld(Notice notice, QuorateException warning) {
      boolean isFirst = latest == previous;
      latest = notice;
      isRegistered = !notice.getDeregistered();
      shards.update(notice, () -> session.claims.update(this));
      health.resume();
      load.resume();
      task.succeeded();
      // Advice on the instance's settings is not a fault, and each notice repeats it.
      boolean isAdvice = warning != null && warning.kind() == Kind.BAD_ARGUMENTS;
      if (isAdvice && isFirst) {
        Log.later(Level.WARNING, notice.getError().getDetail(), null);
      }
      task.warn(isAdvice ? null : warning);
      checkDrained();
    }

    private void release() {
      isReleasing = true;
      isRegistered = false;
      var stopped = shards.loseAll();
      session.calls.loop.after(stopped, () -> session.claims.end(this, Claim.Intent.INTENT_RELEASE));
    }
  }
}
