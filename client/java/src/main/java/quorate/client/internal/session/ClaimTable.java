package quorate.client.internal.session;

import com.google.protobuf.Message;
import java.util.LinkedHashMap;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.function.LongSupplier;
import quorate.client.v1.Claim;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.ErrorKind;
import quorate.client.v1.MultiRequest;
import quorate.client.v1.Notice;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;

/**
 * Tracks the claims of a session: its locks, ephemeral nodes and registrations. It sends each change, repeats them all
 * on a new stream, and passes each notice to the claim's owner.
 */
public final class ClaimTable {
  private static final Notice RELEASED = Notice.newBuilder().setState(Notice.State.STATE_ENDED).build();
  /** The number of nodes that one call deletes beside the stream. */
  private static final int RELEASES_MAX = 50;
  /** The xid of a claim that was never sent. Assigned xids start at 1. */
  private static final long UNSENT_XID = 0;

  /** One claim. It ends with a notice or with its session, and cannot be added again. */
  public abstract static class Entry {
    private Claim.Intent intent = Claim.Intent.INTENT_HOLD;
    private long xid = UNSENT_XID;
    private boolean isResent;
    private Notice latest;
    /** When the claim was first sent during its current denial. */
    private long deniedSince = SessionState.NEVER;

    /** Returns what to claim. It is called for each message, so that several changes share one. */
    protected abstract Claim.Builder subject();

    /** Reports the claim's state, possibly again. Only an end is reported while the session is not valid. */
    protected abstract void onNotice(Notice notice);

    /** Reports that the session may have expired. If it has not, the claim lasts until it is released. */
    protected abstract void onLapsed();

    protected abstract void onExpired();
  }

  private record Sent(long at, int bytes) {}

  private final LongSupplier xids;
  private final Runnable onQueued;
  private final Set<Entry> unsent = new LinkedHashSet<>();
  /** The claims that were sent, oldest first. */
  private final Map<Long, Entry> byXid = new LinkedHashMap<>();
  private final Set<Entry> changed = new LinkedHashSet<>();
  /** The claims that wait for their first notice, which a member limits. */
  private final Map<Entry, Sent> inFlight = new LinkedHashMap<>();
  private long bytesInFlight;

  ClaimTable(LongSupplier xids, Runnable onQueued) {
    this.xids = xids;
    this.onQueued = onQueued;
  }

  /** Rejects a claim that would end each stream that carries it. */
  public static void checkSize(Message subject) {
    if (subject.getSerializedSize() > Operation.BYTES_MAX) {
      throw Operation.tooLarge();
    }
  }

  public void add(Entry entry) {
    unsent.add(entry);
    onQueued.run();
  }

  /** Sends a claim's subject again, unless the claim has ended. */
  public void update(Entry entry) {
    if (byXid.containsKey(entry.xid)) {
      changed.add(entry);
      onQueued.run();
    }
  }

  /** Asks the member to end a claim. One that was never sent ends at once. */
  public void end(Entry entry, Claim.Intent intent) {
    if (unsent.remove(entry)) {
      entry.onNotice(RELEASED);
    } else if (intent.getNumber() > entry.intent.getNumber()) {
      // The intent moves from HOLD to LEAVE or RELEASE, and never back.
      entry.intent = intent;
      update(entry);
    }
  }

  /** Returns a transaction that deletes some released nodes. Its guards make it harmless to repeat. */
  MultiRequest pendingReleases() {
    var request = MultiRequest.newBuilder();
    byXid.values().stream()
        .filter(entry -> entry.intent == Claim.Intent.INTENT_RELEASE && entry.latest != null)
        .map(entry -> entry.latest)
        // A member would take the deletion of an instance's node for an operator's deregistration.
        .filter(node -> !node.getPath().startsWith("/quorate/registry/"))
        .limit(RELEASES_MAX)
        .forEach(node -> {
          var own = request.addOperationsBuilder().getGuardBuilder().getCreatedBuilder();
          own.setPath(node.getPath()).setZxid(node.getToken());
          request.addOperationsBuilder().getDeleteBuilder().setPath(node.getPath());
        });
    return request.build();
  }

  long waitingSince() {
    return inFlight.isEmpty() ? SessionState.NEVER : inFlight.values().iterator().next().at();
  }

  /** Adds changes before new claims, so that a claim follows the release of its predecessor. */
  void fill(ClientFrame.Builder frame, long now, long ttlNanos) {
    for (int bytes = 0; !changed.isEmpty() && bytes < Pipeline.WINDOW_BYTES; ) {
      bytes += send(removeFirst(changed), frame, now, ttlNanos);
    }
    while (changed.isEmpty() && !unsent.isEmpty() && hasRoom()) {
      Entry entry = removeFirst(unsent);
      entry.xid = xids.getAsLong();
      byXid.put(entry.xid, entry);
      int bytes = send(entry, frame, now, ttlNanos);
      inFlight.put(entry, new Sent(now, bytes));
      bytesInFlight += bytes;
    }
  }

  void onNotice(Notice notice, boolean isValid) {
    Entry entry = byXid.get(notice.getXid());
    if (entry == null) {
      return;
    }
    entry.latest = notice;
    if (!isDenial(notice)) {
      entry.deniedSince = SessionState.NEVER;
    }
    Sent sent = inFlight.remove(entry);
    bytesInFlight -= sent == null ? 0 : sent.bytes();
    if (notice.getState() == Notice.State.STATE_ENDED) {
      byXid.remove(entry.xid);
      changed.remove(entry);
      entry.onNotice(notice);
    } else if (isValid) {
      entry.onNotice(notice);
    }
  }

  /** Ends the claim that an error names, if any. */
  void onRejected(Reply reply) {
    onNotice(RELEASED.toBuilder().setXid(reply.getXid()).setError(reply.getError()).build(), false);
  }

  /** The claims that know their nodes go first, so that no other claim adopts one of those nodes. */
  void onResumed() {
    changed.clear();
    changed.addAll(withNotices());
    changed.addAll(byXid.values());
    changed.forEach(entry -> entry.isResent = true);
  }

  void onLapsed() {
    List.copyOf(byXid.values()).forEach(Entry::onLapsed);
  }

  /** Delivers the notices that may have arrived while the session was not valid. */
  void onValidAgain() {
    withNotices().forEach(entry -> entry.onNotice(entry.latest));
  }

  /** Ends the claims that were sent. The others wait for the next session. */
  void onExpired() {
    var ended = List.copyOf(byXid.values());
    byXid.clear();
    changed.clear();
    inFlight.clear();
    bytesInFlight = 0;
    ended.forEach(Entry::onExpired);
  }

  private boolean hasRoom() {
    return inFlight.size() < Pipeline.WINDOW_REQUESTS && bytesInFlight < Pipeline.WINDOW_BYTES;
  }

  private List<Entry> withNotices() {
    return byXid.values().stream().filter(entry -> entry.latest != null).toList();
  }

  /** Returns the size of the message. */
  private static int send(Entry entry, ClientFrame.Builder frame, long now, long ttlNanos) {
    Claim.Builder claim = entry.subject().setIntent(entry.intent).setResent(entry.isResent);
    entry.isResent = false;
    if (entry.latest != null) {
      claim.setPath(entry.latest.getPath()).setToken(entry.latest.getToken());
      if (isDenial(entry.latest)) {
        // Only a denial that has lasted a TTL counts, because even a short one ends a stream that has watches.
        entry.deniedSince = Math.min(entry.deniedSince, now);
        claim.setDenied(now - entry.deniedSince >= ttlNanos);
      }
    }
    Request request = Request.newBuilder().setXid(entry.xid).setClaim(claim).build();
    frame.addRequests(request);
    return request.getSerializedSize();
  }

  private static boolean isDenial(Notice notice) {
    return notice.getError().getKind() == ErrorKind.ERROR_KIND_NO_AUTH;
  }

  private static Entry removeFirst(Set<Entry> entries) {
    Entry first = entries.iterator().next();
    entries.remove(first);
    return first;
  }
}
