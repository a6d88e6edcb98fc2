package quorate.client;

import java.time.Duration;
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
  private final InstanceReport.Builder latest = InstanceReport.newBuilder();
  private long reportedAt;
  /** Counts the events after which a report in flight may not be the one that the cluster keeps. */
  private volatile long disturbances;
  private boolean isRepeating;
  private boolean isDue;

  RepeatedReport(Calls calls, ServiceName name) {
    this.calls = calls;
    this.name = name;
  }

  /** Returns the value to pass to {@link #onReported} for a report that is sent now. */
  long mark() {
    return disturbances;
  }

  void onReported(InstanceReport report, long mark) {
    if (report.hasHealth()) {
      latest.clearReason();
    }
    latest.mergeFrom(report);
    reportedAt = System.nanoTime();
    // A repetition may have overtaken the report, or the member that has accepted it may be gone.
    if (isRepeating || mark != disturbances) {
      repeat();
    }
  }

  /** Handles a new stream. An older report is left alone, because another client may have replaced it. */
  void onResumed(Duration sincePreviousWorked) {
    disturbances++;
    Duration age = Duration.ofNanos(System.nanoTime() - reportedAt);
    if (!latest.getInstanceId().isEmpty() && age.compareTo(sincePreviousWorked.plus(WRITE_DELAY_MAX)) < 0) {
      repeat();
    }
  }

  private void repeat() {
    isDue = isRepeating;
    if (isRepeating) {
      return;
    }
    isRepeating = true;
    var request = ReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    var call = calls.idempotentAsync(RegistryGrpc.getReportMethod(), request.addReports(latest).build());
    call.result.whenCompleteAsync((response, error) -> {
      isRepeating = false;
      disturbances++;
      reportedAt = System.nanoTime();
      if (isDue) {
        repeat();
      }
    }, calls.loop);
  }
}
