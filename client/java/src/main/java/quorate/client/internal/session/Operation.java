package quorate.client.internal.session;

import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.transport.Pending;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;

/** A read or a write for the session. Times are those of {@link SessionState}. */
public final class Operation extends Pending<Reply> {
  /** No member accepts more. A much larger request would end the stream, and so disturb all others. */
  public static final int BYTES_MAX = 64 << 20;

  public final Request request;
  final boolean isWrite;
  /** The write number or the xid, while the request is in flight. */
  long number;
  /** A request is retried until its deadline. Without one, any rejection is its result. */
  long deadline = SessionState.NEVER;
  long sentAt;
  long retryAt;

  public Operation(Request.Builder request) {
    this.request = request.build();
    isWrite = switch (request.getOperationCase()) {
      case CREATE, DELETE, DELETE_RECURSIVE, SET_DATA, SET_ACL, MULTI -> true;
      default -> false;
    };
  }

  static QuorateException tooLarge() {
    return new QuorateException(Kind.TOO_LARGE, "the request exceeds " + BYTES_MAX + " bytes");
  }
}
