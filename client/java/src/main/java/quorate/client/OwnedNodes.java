package quorate.client;

import io.grpc.Deadline;
import java.time.Duration;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.CompletableFuture;
import java.util.function.Predicate;
import quorate.client.v1.Created;
import quorate.client.v1.GetFeaturesRequest;
import quorate.client.v1.MultiRequest;
import quorate.client.v1.NodeAtZxid;
import quorate.client.v1.RegistryGrpc;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;
import quorate.client.v1.ZnodesGrpc;

/**
 * The locks and ephemeral nodes of a session. It finds those that another client has deleted, and deletes the released
 * ones. It polls, because holding something must not take a watch from the team's budget.
 */
final class OwnedNodes {
  private static final Duration CHECK_INTERVAL = Duration.ofMillis(150);
  /** With more nodes than this, each is checked less often. */
  private static final int CHECKS_MAX = 256;
  /** A release that takes this long is behind bulk traffic, so it is repeated in a call of its own. */
  private static final Duration RELEASE_DELAY_MAX = Duration.ofMillis(200);
  private static final int REPEATS_MAX = 64;

  private final Session session;
  /** The handles that have a node or want one. The first was checked longest ago. */
  private final Set<LeasedNode> handles = new LinkedHashSet<>();
  private final Map<Operation, Deadline> releases = new LinkedHashMap<>();
  private CompletableFuture<?> checks = CompletableFuture.completedFuture(null);
  private Deadline nextCheck = Waits.after(Duration.ZERO);
  private Pending<Deadline> locksFrom;
  private Deadline idleFrom = Waits.after(Duration.ZERO);
  private int repeats;

  OwnedNodes(Session session) {
    this.session = session;
  }

  boolean isEmpty() {
    return handles.isEmpty();
  }

  /** Returns whether there has been no node for a moment, as opposed to between two locks of a loop. */
  boolean isIdle() {
    return isEmpty() && idleFrom.isExpired();
  }

  void add(LeasedNode handle) {
    handles.add(handle);
  }

  void remove(LeasedNode handle) {
    handles.remove(handle);
    idleFrom = Waits.after(Duration.ofMillis(300));
  }

  /** Deletes a node, but not a later one with its name. So the deletion is safe to repeat. */
  Operation release(Created node) {
    var request = Request.newBuilder();
    var own = NodeAtZxid.newBuilder().setPath(node.getPath()).setZxid(node.getStat().getCzxid());
    request.getMultiBuilder().addOperationsBuilder().getGuardBuilder().setCreated(own);
    request.getMultiBuilder().addOperationsBuilder().getDeleteBuilder().setPath(node.getPath());
    var release = new Operation(Operation.Origin.RELEASE, request);
    releases.put(release, Waits.after(RELEASE_DELAY_MAX));
    release.result.whenComplete((reply, error) -> releases.remove(release));
    return session.submit(release);
  }

  /** Ends the session for a node that the client may not delete, unless that would cost something as important. */
  void onReleaseDenied(LeasedNode stuck) {
    // A lock that is never released stops other processes, which is worse than losing an ephemeral node.
    Predicate<LeasedNode> mustStay = other -> other instanceof Lock || stuck instanceof Ephemeral;
    if (handles.stream().filter(mustStay).noneMatch(LeasedNode::isInUse)) {
      session.discardSoon();
    }
  }

  /** Returns when locks may be granted. A restore drops all locks, while their holders still trust their renewals. */
  Pending<Deadline> locksFrom() {
    if (locksFrom == null || locksFrom.result.isCompletedExceptionally()) {
      var start = new Pending<Deadline>();
      long unneededMillis = Math.max(0, Session.RESTORE_GRACE.minus(session.ttl()).toMillis());
      var request = GetFeaturesRequest.getDefaultInstance();
      session.calls.once(RegistryGrpc.getGetFeaturesMethod(), request).then(features -> {
        start.result.complete(Waits.after(Duration.ofMillis(features.getRestoreGraceMs() - unneededMillis)));
      }, start::giveUp);
      locksFrom = start;
    }
    return locksFrom;
  }

  void onExpired() {
    locksFrom = null;
    List.copyOf(handles).forEach(LeasedNode::onNodeGone);
  }

  void repeatLateReleases() {
    var late = releases.entrySet().stream().takeWhile(release -> release.getValue().isExpired());
    late.limit(REPEATS_MAX - repeats).map(Map.Entry::getKey).toList().forEach(this::repeat);
  }

  void check() {
    if (checks.isDone() && nextCheck.isExpired()) {
      nextCheck = Waits.after(CHECK_INTERVAL);
      var due = handles.stream().limit(CHECKS_MAX).toList();
      due.forEach(handles::remove);
      handles.addAll(due);
      checks = CompletableFuture.allOf(due.stream().map(LeasedNode::check).toArray(CompletableFuture<?>[]::new));
    }
  }

  private void repeat(Operation release) {
    releases.remove(release);
    repeats++;
    var request = MultiRequest.newBuilder().addAllOperations(release.request.getMulti().getOperationsList()).build();
    session.calls.idempotentAsync(ZnodesGrpc.getMultiMethod(), request).whenComplete((response, error) -> {
      repeats--;
      if (error == null) {
        release.result.complete(Reply.getDefaultInstance());
      } else {
        release.result.completeExceptionally(error);
      }
    });
  }
}
