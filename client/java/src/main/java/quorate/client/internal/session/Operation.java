package quorate.client;

import quorate.client.v1.Reply;
import quorate.client.v1.Request;

/** A request for the session. */
final class Operation extends Pending<Reply> {
  /** Who has made a request, which decides how long it lives. */
  enum Origin {
    /** The application. The request is retried until its deadline, and does not need a session. */
    CALLER,
    /** A lock or an ephemeral node. The request waits for a session, and any rejection is its result. */
    HOLDER,
    /** The same, for the deletion of the node, which overtakes all queued requests. */
    RELEASE,
    /** The {@link WatchTable}, which gives the request up when its stream ends. */
    WATCH
  }

  /** No member accepts more. A much larger request would end the stream, and so disturb all others. */
  static final int BYTES_MAX = 64 << 20;

  final Origin origin;
  final Request request;
  final boolean isWrite;
  /** Whether the caller can send a write before this read has returned, which should then not overtake it. */
  boolean keepsOrder;
  /** The write number or the xid while the request is in flight, and otherwise 0. */
  long number;
  long deadlineNanos;
  long retryNanos;
  /** The call that has taken the request over, if the client has no session. */
  Pending<?> substitute;

  Operation(Origin origin, Request.Builder request) {
    this.origin = origin;
    this.request = request.build();
    isWrite = switch (request.getOperationCase()) {
      case CREATE, DELETE, DELETE_RECURSIVE, SET_DATA, SET_ACL, MULTI -> true;
      default -> false;
    };
  }

  @Override
  void giveUp(QuorateException reason) {
    if (substitute != null) {
      substitute.giveUp(reason);
    } else {
      super.giveUp(reason);
    }
  }
}
