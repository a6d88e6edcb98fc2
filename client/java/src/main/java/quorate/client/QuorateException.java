package quorate.client;

import java.util.Optional;
import java.util.OptionalInt;
import java.util.OptionalLong;
import quorate.client.v1.ErrorCause;
import quorate.client.v1.ErrorDetail;

/** A failed operation. Its {@link #kind} determines what the caller can do next. */
public final class QuorateException extends RuntimeException {
  private static final long serialVersionUID = 1;

  /** The reason for a failure. */
  public enum Kind {
    /** The node, its parent or the instance does not exist. */
    NO_NODE,
    /** The node or the instance exists already. */
    NODE_EXISTS,
    /** The node's version is not the expected one. */
    BAD_VERSION,
    /** The node has children. */
    NOT_EMPTY,
    /** The parent is an ephemeral node. */
    NO_CHILDREN_FOR_EPHEMERALS,
    /** A guard of the transaction does not hold. */
    GUARD_FAILED,
    /** An argument is malformed. */
    BAD_ARGUMENTS,
    /** The access control list is malformed. */
    INVALID_ACL,
    /** The request or its response exceeds a limit. */
    TOO_LARGE,
    /** The caller lacks a permission. */
    NO_AUTH,
    /** A credential or a certificate was rejected. */
    AUTH_FAILED,
    /** A quota would be exceeded. */
    QUOTA_EXCEEDED,
    /** The session has ended, or the instance is not registered. */
    SESSION_EXPIRED,
    /** The cluster no longer has the changes that a watch needs. Read the nodes, and watch again. */
    WATCH_GAP,
    /** No member served the request in time. It had no effect. */
    UNAVAILABLE,
    /** The cluster was too busy, or the client or its team has reached a limit. The request had no effect. */
    OVERLOADED,
    /** The caller exceeds its rate limit. The request had no effect. */
    THROTTLED,
    /** The write may or may not have taken effect. Read before you repeat it. */
    OUTCOME_UNKNOWN,
    /** The thread was interrupted, its gRPC context was cancelled, or the client is closed. */
    CANCELLED,
    /** The member or the cluster version is too old. */
    UNIMPLEMENTED,
    /** Any other failure. */
    INTERNAL
  }

  /** The reason. */
  private final Kind kind;
  /** What the member has reported, or null. */
  private final ErrorDetail detail;

  /** Creates an exception, for example in a test double. */
  public QuorateException(Kind kind, String message) {
    this(kind, message, null);
  }

  /** Creates an exception with a cause, which may be null. */
  public QuorateException(Kind kind, String message, Throwable cause) {
    this(kind, message, cause, null);
  }

  /** Creates an exception with a member's report, which may be null. */
  public QuorateException(Kind kind, String message, Throwable cause, ErrorDetail detail) {
    super(kind + ": " + message, cause);
    this.kind = kind;
    this.detail = detail;
  }

  /** Returns the reason for the failure. */
  public Kind kind() {
    return kind;
  }

  /** Returns the cause within the kind, such as an expired credential. */
  public ErrorCause errorCause() {
    if (detail != null) {
      return detail.getCause();
    }
    if (getCause() instanceof QuorateException wrapped && wrapped.kind == kind) {
      return wrapped.errorCause();
    }
    return ErrorCause.ERROR_CAUSE_UNSPECIFIED;
  }

  /** Returns the index of the operation that made a transaction fail. */
  public OptionalInt operation() {
    return detail != null && detail.hasOperation() ? OptionalInt.of(detail.getOperation()) : OptionalInt.empty();
  }

  /** Returns the zxid at which a request for nodes was rejected. After {@code NO_NODE}, watch from it for the node. */
  public OptionalLong zxid() {
    return detail != null && detail.getZxid() != 0 ? OptionalLong.of(detail.getZxid()) : OptionalLong.empty();
  }

  /** Returns the member's report, if a member has rejected the request. */
  public Optional<ErrorDetail> detail() {
    return Optional.ofNullable(detail);
  }
}
