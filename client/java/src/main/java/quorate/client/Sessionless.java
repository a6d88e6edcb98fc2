package quorate.client;

import io.grpc.Deadline;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.function.Function;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.Create;
import quorate.client.v1.CreateRequest;
import quorate.client.v1.Delete;
import quorate.client.v1.DeleteRequest;
import quorate.client.v1.ErrorDetail;
import quorate.client.v1.ErrorKind;
import quorate.client.v1.ExistsRequest;
import quorate.client.v1.GetAclRequest;
import quorate.client.v1.GetRequest;
import quorate.client.v1.ListRequest;
import quorate.client.v1.MultiRequest;
import quorate.client.v1.NodeData;
import quorate.client.v1.ReadResult;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;
import quorate.client.v1.RequestId;
import quorate.client.v1.SetAcl;
import quorate.client.v1.SetAclRequest;
import quorate.client.v1.SetData;
import quorate.client.v1.SetRequest;
import quorate.client.v1.SyncRequest;
import quorate.client.v1.WatchRequest;
import quorate.client.v1.WriteResult;
import quorate.client.v1.ZnodesGrpc;

/** Serves the session's requests with separate calls, while the client cannot have a session. That is slower. */
final class Sessionless {
  /** Each watch takes one of the connection's streams, so a client with more needs its session. */
  static final int WATCHES_MAX = 3000;
  private static final int CALLS_MAX = 256;

  private final Calls calls;
  private final WatchTable watches;
  private final Runnable onCapacity;
  private final Map<Long, Rpc<?, ?>> streams = new HashMap<>();
  private boolean isActive;
  private int openCalls;

  Sessionless(Calls calls, WatchTable watches, Runnable onCapacity) {
    this.calls = calls;
    this.watches = watches;
    this.onCapacity = onCapacity;
  }

  boolean isActive() {
    return isActive;
  }

  void start() {
    isActive = true;
    watches.onAttached();
  }

  /** Ends the streams of watches. Unary calls run until they have a result. */
  void stop(QuorateException reason) {
    if (isActive) {
      isActive = false;
      watches.onDetached(reason);
      List.copyOf(streams.values()).forEach(Rpc::cancel);
    }
  }

  void serve(Pipeline pipeline) {
    while (isActive && openCalls < CALLS_MAX) {
      Operation operation = pipeline.takeSessionless();
      if (operation == null) {
        return;
      }
      openCalls++;
      operation.result.whenComplete((reply, error) -> {
        openCalls--;
        onCapacity.run();
      });
      if (operation.isWrite) {
        write(operation);
      } else {
        read(operation);
      }
    }
  }

  private void write(Operation operation) {
    Request request = operation.request;
    var result = WriteResult.newBuilder();
    switch (request.getOperationCase()) {
      case CREATE -> {
        Create node = request.getCreate();
        var create = CreateRequest.newBuilder().setPath(node.getPath()).setData(node.getData()).setMode(node.getMode());
        write(operation, ZnodesGrpc.getCreateMethod(), id -> create.setRequestId(id).build(), done -> {
          result.getCreatedBuilder().setPath(done.getPath()).setStat(done.getStat());
          return reply(done.getZxid()).setWrite(result);
        });
      }
      case SET_DATA -> {
        SetData node = request.getSetData();
        var set = SetRequest.newBuilder().setPath(node.getPath()).setData(node.getData()).setVersion(node.getVersion());
        write(operation, ZnodesGrpc.getSetMethod(), id -> set.setRequestId(id).build(),
            done -> reply(done.getZxid()).setWrite(result.setDataSet(done.getStat())));
      }
      case SET_ACL -> {
        SetAcl node = request.getSetAcl();
        var set = SetAclRequest.newBuilder().setPath(node.getPath()).setAcl(node.getAcl());
        write(operation, ZnodesGrpc.getSetAclMethod(), id -> set.setVersion(node.getVersion()).setRequestId(id).build(),
            done -> reply(done.getZxid()).setWrite(result.setAclSet(done.getStat())));
      }
      case DELETE -> {
        Delete node = request.getDelete();
        delete(operation, DeleteRequest.newBuilder().setPath(node.getPath()).setVersion(node.getVersion()));
      }
      case DELETE_RECURSIVE -> {
        var root = request.getDeleteRecursive();
        var delete = DeleteRequest.newBuilder().setPath(root.getPath()).setLimit(root.getLimit());
        delete(operation, delete.setRecursive(true));
      }
      case MULTI -> {
        var multi = MultiRequest.newBuilder().addAllOperations(request.getMulti().getOperationsList());
        write(operation, ZnodesGrpc.getMultiMethod(), id -> multi.setRequestId(id).build(), done -> {
          result.getMultiBuilder().addAllResults(done.getResultsList());
          return reply(done.getZxid()).setWrite(result);
        });
      }
      default -> throw new IllegalArgumentException("no call replaces " + request.getOperationCase());
    }
  }

  private void delete(Operation operation, DeleteRequest.Builder delete) {
    write(operation, ZnodesGrpc.getDeleteMethod(), id -> delete.setRequestId(id).build(),
        done -> reply(done.getZxid()).setWrite(WriteResult.newBuilder().setDeletedRecursive(done.getCount())));
  }

  private void read(Operation operation) {
    Request request = operation.request;
    var result = ReadResult.newBuilder();
    switch (request.getOperationCase()) {
      case GET -> {
        var get = GetRequest.newBuilder().setPath(request.getGet().getPath()).build();
        read(operation, ZnodesGrpc.getGetMethod(), get, node -> {
          var data = NodeData.newBuilder().setStat(node.getStat());
          return reply(node.getZxid()).setRead(result.setData(node.hasData() ? data.setData(node.getData()) : data));
        });
      }
      case EXISTS -> {
        var exists = ExistsRequest.newBuilder().setPath(request.getExists().getPath()).build();
        read(operation, ZnodesGrpc.getExistsMethod(), exists,
            node -> reply(node.getZxid()).setRead(node.hasStat() ? result.setExists(node.getStat()) : result));
      }
      case GET_ACL -> {
        var get = GetAclRequest.newBuilder().setPath(request.getGetAcl().getPath()).build();
        read(operation, ZnodesGrpc.getGetAclMethod(), get, node -> {
          result.getAclBuilder().setAcl(node.getAcl()).setStat(node.getStat());
          return reply(node.getZxid()).setRead(result);
        });
      }
      case LIST -> {
        var list = ListRequest.newBuilder().setPath(request.getList().getPath()).build();
        read(operation, ZnodesGrpc.getListMethod(), list, all -> {
          result.getChildrenBuilder().addAllChildren(all.getChildrenList());
          return reply(all.getZxid()).setRead(result);
        });
      }
      case SYNC -> {
        var sync = SyncRequest.newBuilder().setPath(request.getSync().getPath()).build();
        read(operation, ZnodesGrpc.getSyncMethod(), sync, synced -> reply(synced.getZxid()));
      }
      case ADD_WATCH -> watch(operation, request.getAddWatch());
      case REMOVE_WATCH -> {
        Optional.ofNullable(streams.get(request.getRemoveWatch().getId())).ifPresent(Rpc::cancel);
        operation.result.complete(Reply.getDefaultInstance());
      }
      default -> throw new IllegalArgumentException("no call replaces " + request.getOperationCase());
    }
  }

  private void watch(Operation operation, AddWatch watch) {
    long id = watch.getId();
    var request = WatchRequest.newBuilder().setPath(watch.getPath()).setKind(watch.getKind());
    request.setSince(watch.getSince()).setWithValue(watch.getWithValue());
    var stream = calls.connection.call(ZnodesGrpc.getWatchMethod(), request.build(), null, response -> {
      streams.get(id).request(1);
      operation.result.complete(Reply.getDefaultInstance());
      if (response.hasEvent()) {
        watches.onEvent(response.getEvent().toBuilder().addWatchIds(id).build());
      } else if (response.hasDeliveredThrough()) {
        watches.onProgress(id, response.getDeliveredThrough());
      }
    });
    streams.put(id, stream);
    stream.then(none -> {}, error -> {
      streams.remove(id);
      watches.onRejected(id, error);
      operation.giveUp(error);
    });
  }

  private <Q, R> void write(
      Operation operation, MethodDescriptor<Q, R> method, Function<RequestId, Q> build, Function<R, Reply.Builder> to) {
    substitute(operation, calls.write(method, build, deadlineOf(operation)), to);
  }

  private <Q, R> void read(Operation operation, MethodDescriptor<Q, R> method, Q query, Function<R, Reply.Builder> to) {
    substitute(operation, calls.repeatable(method, query, deadlineOf(operation)), to);
  }

  private <R> void substitute(Operation operation, Pending<R> call, Function<R, Reply.Builder> toReply) {
    operation.substitute = call;
    var result = operation.result;
    call.then(response -> result.complete(toReply.apply(response).build()), error -> {
      if (error.kind() == Kind.NO_NODE && (operation.request.hasGet() || operation.request.hasList())) {
        confirmMissing(operation, error);
      } else {
        result.completeExceptionally(error);
      }
    });
  }

  /** A failed call has no zxid, which the caller needs in order to watch for the node. Only Exists returns one. */
  private void confirmMissing(Operation operation, QuorateException missing) {
    Request request = operation.request;
    String path = request.hasGet() ? request.getGet().getPath() : request.getList().getPath();
    var exists = ExistsRequest.newBuilder().setPath(path).build();
    var call = calls.repeatable(ZnodesGrpc.getExistsMethod(), exists, deadlineOf(operation));
    operation.substitute = call;
    call.then(node -> {
      if (node.hasStat()) {
        read(operation);
      } else {
        var detail = ErrorDetail.newBuilder().setKind(ErrorKind.ERROR_KIND_NO_NODE).setDetail(path).build();
        operation.result.completeExceptionally(QuorateException.from(detail, node.getZxid()));
      }
    }, error -> operation.result.completeExceptionally(missing));
  }

  private static Deadline deadlineOf(Operation operation) {
    return Waits.after(Duration.ofNanos(operation.deadlineNanos - System.nanoTime()));
  }

  private static Reply.Builder reply(long zxid) {
    return Reply.newBuilder().setZxid(zxid);
  }
}
