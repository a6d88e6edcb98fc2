package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.concurrent.ThreadLocalRandom;
import quorate.client.v1.ClusterGrpc;
import quorate.client.v1.ListQuotasRequest;
import quorate.client.v1.ListQuotasResponse;

/**
 * Finds out whether the client's team is short of sessions. A session that only makes calls faster must not keep one of
 * the team's processes from getting a lock or a registration.
 */
final class SessionBudget {
  private static final String TEAM = "team:";
  private static final Duration INTERVAL_MIN = Duration.ofSeconds(2);
  private static final Duration INTERVAL_MAX = Duration.ofMinutes(10);
  /** The interval grows with the budget, so that a team that uses all of it asks about ten times a second. */
  private static final long MILLIS_PER_SESSION = 100;

  private final Calls calls;
  private final String namespace;
  private Deadline nextCheck;
  private boolean hasTeam;
  private boolean isShort;

  SessionBudget(Calls calls, String namespace, boolean mayHaveTeam) {
    this.calls = calls;
    this.namespace = namespace;
    nextCheck = mayHaveTeam ? Waits.after(Duration.ofSeconds(1)) : Waits.never();
  }

  boolean isShort() {
    return isShort;
  }

  void onTick() {
    if (!nextCheck.isExpired()) {
      return;
    }
    nextCheck = Waits.after(INTERVAL_MAX);
    var request = ListQuotasRequest.getDefaultInstance();
    var quotas = calls.repeatable(ClusterGrpc.getListQuotasMethod(), request, Waits.after(calls.timeout));
    quotas.then(this::update, error -> {
      if (!Retries.isFinal(error, Retries.Phase.CALLING)) {
        nextCheck = Waits.after(calls.timeout);
      } else if (!hasTeam) {
        // Each further denial would add to the audit log.
        nextCheck = Waits.never();
      }
    });
  }

  private void update(ListQuotasResponse response) {
    var teams = response.getQuotasList().stream()
        .filter(quota -> quota.getPath().startsWith(TEAM) && quota.getKind().equals("sessions") && quota.hasMost())
        .toList();
    // A team sees only its own budget, unless it also has the role reader.
    var own = teams.stream().filter(quota -> teams.size() == 1 || quota.getPath().equals(TEAM + namespace)).findAny();
    hasTeam = own.isPresent();
    if (!hasTeam) {
      isShort = false;
      return;
    }
    long used = own.get().getUsed();
    long limit = own.get().getMost();
    // The gap between the thresholds keeps clients from opening and closing sessions in turn.
    isShort = isShort ? used + 1 > 0.5 * limit : used >= 0.8 * limit;
    long millis = Math.min(limit, INTERVAL_MAX.toMillis() / MILLIS_PER_SESSION) * MILLIS_PER_SESSION;
    millis = Math.max(millis, INTERVAL_MIN.toMillis());
    nextCheck = Waits.after(Duration.ofMillis(ThreadLocalRandom.current().nextLong(millis / 2, millis)));
  }
}
