package quorate.client;

import java.util.function.BooleanSupplier;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.Retries;
import quorate.client.v1.ConfirmReportRequest;
import quorate.client.v1.InstanceReport;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.ReportRequest;
import quorate.client.v1.ReportResponse;
import quorate.client.v1.ReportTicket;

/**
 * Waits until an instance's latest health, or its latest load, is written, and repeats it if its member has not
 * confirmed that. It runs on the loop, except for {@link #mark}.
 */
final class PendingReport {
  /** A report without a ticket must be sent again as a new one. */
  private record Latest(InstanceReport report, ReportTicket ticket) {}

  private final Calls calls;
  private final ServiceName name;
  private final BooleanSupplier isRegistered;
  /** Null if nothing is pending. */
  private Latest latest;
  private boolean isCalling;
  /** Counts the starts and the ends of repetitions, so it is odd during one. */
  private volatile long repetitions;

  PendingReport(Calls calls, ServiceName name, BooleanSupplier isRegistered) {
    this.calls = calls;
    this.name = name;
    this.isRegistered = isRegistered;
  }

  /** Returns the value to pass to {@link #onReported} for a report that is sent now. */
  long mark() {
    return repetitions;
  }

  void onReported(InstanceReport report, ReportResponse response, long mark) {
    boolean mayBeOvertaken = mark != repetitions || mark % 2 == 1;
    latest = mayBeOvertaken ? new Latest(report, null) : pending(report, response);
    resume();
  }

  /** Continues, unless the instance is not registered, because its id may then belong to a successor. */
  void resume() {
    Latest current = latest;
    if (current == null || isCalling || !isRegistered.getAsBoolean()) {
      return;
    }
    isCalling = true;
    if (current.ticket == null) {
      repeat(current);
      return;
    }
    var request = ConfirmReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    request.setInstanceId(current.report.getInstanceId()).setTicket(current.ticket);
    calls.idempotentAsync(RegistryGrpc.getConfirmReportMethod(), request.build()).then(response -> {
      if (response.getConfirmed()) {
        finish(current, null);
      } else {
        repeat(current);
      }
    }, error -> {
      if (isFinal(error)) {
        repeat(current);
      } else {
        finish(current, current);
      }
    });
  }

  private void repeat(Latest lost) {
    if (latest != lost || !isRegistered.getAsBoolean()) {
      finish(lost, lost);
      return;
    }
    var request = ReportRequest.newBuilder().setNamespace(name.namespace()).setService(name.service());
    if (lost.ticket != null) {
      request.setRepeats(lost.ticket);
    }
    repetitions++;
    calls.idempotentAsync(RegistryGrpc.getReportMethod(), request.addReports(lost.report).build()).then(response -> {
      repetitions++;
      finish(lost, pending(lost.report, response));
    }, error -> {
      repetitions++;
      finish(lost, isFinal(error) ? null : lost);
    });
  }

  /** Ends the calls for {@code done}, and replaces it with {@code next} unless a newer report has. */
  private void finish(Latest done, Latest next) {
    isCalling = false;
    if (latest == done) {
      latest = next;
    }
    resume();
  }

  private static Latest pending(InstanceReport report, ReportResponse response) {
    return response.hasTicket() ? new Latest(report, response.getTicket()) : null;
  }

  private static boolean isFinal(QuorateException error) {
    return Retries.isFinal(error, Retries.Phase.CALLING);
  }
}
