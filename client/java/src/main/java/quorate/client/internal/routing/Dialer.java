package quorate.client.internal.routing;

import io.grpc.ConnectivityStateInfo;
import io.grpc.EquivalentAddressGroup;
import io.grpc.LoadBalancer;
import io.grpc.LoadBalancer.Subchannel;
import io.grpc.Status;
import io.grpc.SynchronizationContext.ScheduledHandle;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;

/**
 * Keeps a channel connected to one instance. It runs in the channel's synchronization context.
 *
 * <p>A subchannel backs off for up to two minutes, and waits for a handshake without a limit. So whenever no attempt
 * has begun for a while, a new subchannel, the probe, races the original one.
 */
final class Dialer {
  /** After this long, requests stop waiting for the first attempt if they have an alternative. */
  private static final long OVERDUE_MILLIS = 3000;
  /** After this much longer, the instance counts as unreachable. A frozen process still accepts connections. */
  private static final long GIVE_UP_MILLIS = 5000;
  private static final long PROBE_INTERVAL_MILLIS = 2000;
  /** With many unconnected instances, the interval is this long for each, so that probes cannot swamp the caller. */
  private static final long PROBE_SPACING_MILLIS = 10;
  /** A shorter timeout is no evidence of a dead connection. */
  private static final Duration COUNTED_TIMEOUT_MIN = Duration.ofMillis(500);

  /** The subchannel to use while the target is ready. */
  volatile Subchannel subchannel;
  private final LoadBalancer.Helper helper;
  private final Router router;
  private final Target target;
  private final Addresses addresses;
  /** The channel's dialers that have no connection. */
  private final Set<Dialer> unconnected;
  private EquivalentAddressGroup group;
  private Subchannel probe;
  private ScheduledHandle overdueTimer;
  private ScheduledHandle probeTimer;
  private boolean isClosed;

  Dialer(LoadBalancer.Helper helper, Router router, Target target, Addresses addresses, Set<Dialer> unconnected) {
    this.helper = helper;
    this.router = router;
    this.target = target;
    this.addresses = addresses;
    this.unconnected = unconnected;
    beginConnecting();
  }

  /** Sets the addresses, which are null while the host name is being resolved. */
  void update(EquivalentAddressGroup updated) {
    if (updated == null || (group != null && updated.getAddresses().equals(group.getAddresses()))) {
      return;
    }
    group = updated;
    if (target.state == Target.State.READY) {
      subchannel.updateAddresses(List.of(group));
    } else {
      replaceSubchannel();
    }
  }

  /** Replaces the connection after consecutive timeouts, because TCP takes minutes to notice a dead host. */
  void countTimeout(long nanos) {
    if (nanos >= COUNTED_TIMEOUT_MIN.toNanos() && target.timeouts.incrementAndGet() == router.outlier().getFailures()) {
      helper.getSynchronizationContext().execute(() -> {
        if (!isClosed && target.state == Target.State.READY) {
          becomeOverdue();
          unconnected.add(this);
          replaceSubchannel();
        }
      });
    }
  }

  void close() {
    isClosed = true;
    endConnecting();
    shutDown(subchannel);
    shutDown(probe);
  }

  private void changed(Subchannel source, ConnectivityStateInfo change) {
    if (isClosed || (source != subchannel && source != probe)) {
      return;
    }
    switch (change.getState()) {
      case READY -> {
        shutDown(source == probe ? subchannel : probe);
        subchannel = source;
        probe = null;
        endConnecting();
        target.timeouts.set(0);
        router.setState(target, Target.State.READY);
      }
      case IDLE -> {
        beginConnecting();
        router.setState(target, Target.State.CONNECTING);
        source.requestConnection();
      }
      // An instance that has failed stays unavailable while gRPC reconnects.
      case CONNECTING -> scheduleProbe();
      case TRANSIENT_FAILURE -> fail(change.getStatus());
      default -> {}
    }
  }

  private void beginConnecting() {
    unconnected.add(this);
    if (overdueTimer != null) {
      overdueTimer.cancel();
    }
    overdueTimer = schedule(OVERDUE_MILLIS, () -> {
      if (target.state == Target.State.CONNECTING) {
        becomeOverdue();
      }
    });
  }

  private void becomeOverdue() {
    router.setState(target, Target.State.OVERDUE);
    overdueTimer = schedule(GIVE_UP_MILLIS, () -> {
      if (target.state == Target.State.OVERDUE) {
        fail(Status.UNAVAILABLE.withDescription("timed out"));
      }
    });
  }

  private void fail(Status status) {
    String reason = "cannot connect to " + target.id + " at " + target.endpoint + ": " + describe(status);
    target.failure = Status.UNAVAILABLE.withDescription(reason).withCause(status.getCause());
    // A failed health check can end the state READY directly.
    unconnected.add(this);
    if (target.state != Target.State.FAILED) {
      router.setState(target, Target.State.FAILED);
    }
    addresses.refresh(target.endpoint);
  }

  private void endConnecting() {
    unconnected.remove(this);
    overdueTimer.cancel();
    cancelProbeTimer();
  }

  private void scheduleProbe() {
    cancelProbeTimer();
    long longest = Math.max(PROBE_INTERVAL_MILLIS, unconnected.size() * PROBE_SPACING_MILLIS);
    probeTimer = schedule(ThreadLocalRandom.current().nextLong(PROBE_INTERVAL_MILLIS, longest + 1), () -> {
      addresses.refresh(target.endpoint);
      shutDown(probe);
      probe = connect();
    });
  }

  private void cancelProbeTimer() {
    if (probeTimer != null) {
      probeTimer.cancel();
    }
  }

  private void replaceSubchannel() {
    shutDown(subchannel);
    shutDown(probe);
    probe = null;
    subchannel = connect();
  }

  private Subchannel connect() {
    var created = helper.createSubchannel(LoadBalancer.CreateSubchannelArgs.newBuilder().setAddresses(group).build());
    created.start(change -> changed(created, change));
    created.requestConnection();
    return created;
  }

  private ScheduledHandle schedule(long millis, Runnable action) {
    var timer = helper.getScheduledExecutorService();
    return helper.getSynchronizationContext().schedule(action, millis, TimeUnit.MILLISECONDS, timer);
  }

  private static void shutDown(Subchannel subchannel) {
    if (subchannel != null) {
      subchannel.shutdown();
    }
  }

  /** Returns the root cause, because gRPC describes most failures only as "io exception". */
  private static String describe(Status status) {
    String description = status.getDescription();
    for (Throwable cause = status.getCause(); cause != null; cause = cause.getCause()) {
      description = Objects.requireNonNullElse(cause.getMessage(), description);
    }
    return description;
  }
}
