package quorate.client.internal.transport;

import com.google.protobuf.InvalidProtocolBufferException;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.StatusProto;
import java.util.Arrays;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.ErrorDetail;
import quorate.client.v1.ErrorKind;

/** Converts failures to {@link QuorateException}, and classifies them. */
public final class Errors {
  private Errors() {}

  /** Returns a copy with the caller's stack trace. The original comes from the client's thread, and may be shared. */
  public static QuorateException rethrown(QuorateException error) {
    String message = error.getMessage().substring((error.kind() + ": ").length());
    return new QuorateException(error.kind(), message, error.getCause(), error.detail().orElse(null));
  }

  static boolean isTransportFailure(QuorateException error) {
    return error.detail().isEmpty() && Status.fromThrowable(error).getCode() == Status.Code.UNAVAILABLE;
  }

  /** Returns whether a request was sent, and no member has responded that it had no effect. */
  public static boolean isAmbiguous(QuorateException error) {
    return error.kind() == Kind.OUTCOME_UNKNOWN
        || (error.detail().isEmpty() && error.getCause() instanceof StatusRuntimeException);
  }

  public static QuorateException tooOld(String finding) {
    String remedy = "upgrade all members, and run `quorate cluster upgrade`";
    return new QuorateException(Kind.UNIMPLEMENTED, finding + "; " + remedy);
  }

  public static QuorateException closed() {
    return new QuorateException(Kind.CANCELLED, "the client is closed");
  }

  public static QuorateException from(ErrorDetail detail, long zxid) {
    var withZxid = detail.toBuilder().setZxid(zxid).build();
    return new QuorateException(kindOf(detail.getKind()), detail.getDetail(), null, withZxid);
  }

  public static QuorateException from(Throwable error) {
    return error instanceof QuorateException own ? own : new QuorateException(Kind.INTERNAL, error.toString(), error);
  }

  public static QuorateException from(StatusRuntimeException error) {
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
