package quorate.client;

import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.util.Arrays;
import java.util.OptionalInt;
import java.util.OptionalLong;
import quorate.client.v1.ErrorCause;
import quorate.client.v1.ErrorDetail;
import quorate.client.v1.ErrorKind;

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
    /** The lease has ended. */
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
    /** The member is too old for this request. */
    UNIMPLEMENTED,
    /** Any other failure. */
    INTERNAL
  }

  private final Kind kind;
  private final ErrorDetail detail;

  QuorateException(Kind kind, String message) {
    this(kind, message, null);
  }

  QuorateException(Kind kind, String message, Throwable cause) {
    this(kind, message, cause, null);
  }

  private QuorateException(Kind kind, String message, Throwable cause, ErrorDetail detail) {
    super(kind + ": " + message, cause);
    this.kind = kind;
    this.detail = detail;
  }

  /** Returns the reason for the failure. */
  public Kind kind() {
    return kind;
  }

  /** Returns the cause within the kind, such as an expired credential. Members before 0.8.0 leave it unspecified. */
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

  /** Returns a copy with the caller's stack trace. The original comes from the client's thread, and may be shared. */
  QuorateException rethrown() {
    return new QuorateException(kind, getMessage().substring((kind + ": ").length()), getCause(), detail);
  }

  boolean isTransportFailure() {
    return detail == null
        && getCause() instanceof StatusRuntimeException cause
        && cause.getStatus().getCode() == Status.Code.UNAVAILABLE;
  }

  /** Returns whether a request was sent, and no member has responded that it had no effect. */
  boolean isAmbiguous() {
    return kind == Kind.OUTCOME_UNKNOWN || (detail == null && getCause() instanceof StatusRuntimeException);
  }

  static QuorateException closed() {
    return new QuorateException(Kind.CANCELLED, "the client is closed");
  }

  static QuorateException from(ErrorDetail detail, long zxid) {
    var withZxid = detail.toBuilder().setZxid(zxid).build();
    return new QuorateException(kindOf(detail.getKind()), detail.getDetail(), null, withZxid);
  }

  static QuorateException from(Throwable error) {
    return error instanceof QuorateException own ? own : new QuorateException(Kind.INTERNAL, error.toString(), error);
  }

  static QuorateException from(StatusRuntimeException error) {
    ErrorDetail detail = detailOf(error);
    if (detail != null) {
      return new QuorateException(kindOf(detail.getKind()), error.getStatus().getDescription(), error, detail);
    }
    Kind kind = switch (error.getStatus().getCode()) {
      case UNAUTHENTICATED -> Kind.AUTH_FAILED;
      case PERMISSION_DENIED -> Kind.NO_AUTH;
      case INVALID_ARGUMENT -> Kind.BAD_ARGUMENTS;
      case UNIMPLEMENTED -> Kind.UNIMPLEMENTED;
      case OUT_OF_RANGE -> Kind.TOO_LARGE;
      // A broken connection can surface with almost any other code.
      default -> Kind.UNAVAILABLE;
    };
    return new QuorateException(kind, error.getStatus().getDescription(), error);
  }

  private static Kind kindOf(ErrorKind wire) {
    if (wire == ErrorKind.ERROR_KIND_MEMBER_BEHIND || wire == ErrorKind.ERROR_KIND_SESSION_MOVED) {
      return Kind.UNAVAILABLE;
    }
    return Arrays.stream(Kind.values())
        .filter(kind -> wire.name().equals("ERROR_KIND_" + kind))
        .findAny()
        .orElse(Kind.INTERNAL);
  }

  private static ErrorDetail detailOf(StatusRuntimeException error) {
    try {
      var details = StatusProto.fromStatusAndTrailers(error.getStatus(), error.getTrailers()).getDetailsList();
      return details.isEmpty() ? null : details.get(0).unpack(ErrorDetail.class);
    } catch (InvalidProtocolBufferException | IllegalArgumentException foreign) {
      return null;
    }
  }
}
