package quorate.client;

import java.time.Duration;
import java.util.List;
import java.util.stream.Stream;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.transport.Calls;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.ReportRequest;

/**
 * Sends an instance's latest health and load again after a failover, because a member accepts a report before it has
 * written it. It runs on the loop, except for {@link #mark}.
 */
final class RepeatedReport {
  /** How long a working member may keep a report only in memory: twice its interval for writing loads. */
  private static final Duration WRITE_DELAY_MAX = Duration.ofSeconds(10);

  private final Calls calls;
  private final ServiceName name;
  private final Latest health = new Latest();
  private final Latest load = new Latest();
  /** Counts the events after which a report in flight may not be the one that the cluster keeps. */
  private volatile long disturbances;
  private boolean isRepeating;

  /** The latest report of one value. Each value has its own age, so a recent load does not repeat an old health. */
  private static final class Latest {
    InstanceReport report = InstanceReport.getDefaultInstance();
    long reportedAt;
    boolean isDue;
  }

  RepeatedReport(Calls calls, ServiceName name) {
    this.calls = calls;
    this.name = name;
  }

  /** Returns the value to pass to {@link #onReported} for a report that is sent now. */
  long mark() {
    return disturbances;
  }

  /** Handles an accepted report, which has either a health or a load. */
  void onReported(InstanceReport report, long mark) {
    Latest latest = report.hasHealth() ? health : load;
    latest.report = report;
    latest.reportedAt = System.nanoTime();
    // A repetition may have overtaken the report, or the member that has accepted it may be gone.
    latest.isDue |= isRepeating || mark != disturbances;
    repeatDue();
  }

  /** Handles a new stream. An older report is left alone, because another client may have replaced it. */
  void onResumed(Duration sincePreviousWorked) {
    disturbances++;
    for (Latest latest : List.of(health, load)) {
      Duration age = Duration.ofNanos(System.nanoTime() - latest.reportedAt);
      boolean exists = !latest.report.getInstanceId().isEmpty();
      latest.isDue |= exists && age.compareTo(sincePreviousWorked.plus(WRITE_DELAY_MAX)) < 0;
    }
    repeatDue();
  }

  private void repeatDue() {
    if (isRepeating || !(health.isDue || load.isDue)) {
      return;
    }
    isRepeating = true;
    List<Latest> due = Stream.of(health, load).filter(latest -> latest.isDue).toList();
    var report = InstanceReport.newBuilder();
    for (Latest latest : due) {
      latest.isDue = false;
      report.mergeFrom(latest.report);
    }
    var request = ReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    var call = calls.idempotentAsync(RegistryGrpc.getReportMethod(), request.addReports(report).build());
    call.result.whenCompleteAsync((response, error) -> {
      isRepeating = false;
      disturbances++;
      due.forEach(latest -> latest.reportedAt = System.nanoTime());
      repeatDue();
    }, calls.loop);
  }
}
