package quorate.client.internal.nodes;

import com.google.protobuf.ByteString;
import io.grpc.Deadline;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.function.Function;
import java.util.function.Supplier;
import quorate.client.Node;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.session.Operation;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Retries;
import quorate.client.v1.Acl;
import quorate.client.v1.Child;
import quorate.client.v1.Consistency;
import quorate.client.v1.Create;
import quorate.client.v1.CreateMode;
import quorate.client.v1.Delete;
import quorate.client.v1.DeleteRecursive;
import quorate.client.v1.Exists;
import quorate.client.v1.Get;
import quorate.client.v1.GetAcl;
import quorate.client.v1.GetResponse;
import quorate.client.v1.Multi;
import quorate.client.v1.MultiResponse;
import quorate.client.v1.NodeAcl;
import quorate.client.v1.NodeData;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;
import quorate.client.v1.SetAcl;
import quorate.client.v1.SetData;
import quorate.client.v1.Stat;
import quorate.client.v1.Sync;

/** Builds the requests for nodes below a chroot, and converts their replies. */
public final class Nodes {
  /** The memory for asynchronous calls without a result. Further ones fail, because they cannot wait. */
  private static final int ASYNC_BYTES_MAX = 128 << 20;
  private static final int CALL_OVERHEAD_BYTES = 512;
  /** The cluster's limit for one recursive delete. */
  private static final int DELETED_MAX = 100_000;
  private static final int ANY_VERSION = -1;

  public final Session session;
  public final Chroot chroot;
  private final Semaphore asyncBytes = new Semaphore(ASYNC_BYTES_MAX);

  public Nodes(Session session, Chroot chroot) {
    this.session = session;
    this.chroot = chroot;
  }

  public Nodes withoutChroot() {
    return new Nodes(session, new Chroot("/"));
  }

  public Call<GetResponse> get(String path) {
    return new Call<>(Request.newBuilder().setGet(Get.newBuilder().setPath(chroot.toServer(path))), reply -> {
      NodeData node = reply.getRead().getData();
      var response = GetResponse.newBuilder().setStat(node.getStat()).setZxid(reply.getZxid());
      return (node.hasData() ? response.setData(node.getData()) : response).build();
    });
  }

  public Call<Optional<Node>> find(String path) {
    return new Call<>(Request.newBuilder().setGet(Get.newBuilder().setPath(chroot.toServer(path))), reply -> {
      NodeData node = reply.getRead().getData();
      return Optional.of(new Node(path, node.getData(), node.getStat()));
    }).ifMissing(Optional.empty());
  }

  public Call<Optional<Stat>> exists(String path) {
    var request = Request.newBuilder().setExists(Exists.newBuilder().setPath(chroot.toServer(path)));
    Function<Reply, Optional<Stat>> stat =
        reply -> reply.getRead().hasExists() ? Optional.of(reply.getRead().getExists()) : Optional.empty();
    return new Call<>(request, stat).ifMissing(Optional.empty());
  }

  public Call<List<String>> children(String path) {
    var request = Request.newBuilder();
    request.getListBuilder().setPath(chroot.toServer(path));
    return new Call<>(
        request, reply -> reply.getRead().getChildren().getChildrenList().stream().map(Child::getName).toList());
  }

  public Call<List<Child>> childrenWithData(String path) {
    var request = Request.newBuilder();
    request.getListBuilder().setPath(chroot.toServer(path)).setWithStat(true).setWithData(true);
    return new Call<>(request, reply -> reply.getRead().getChildren().getChildrenList()).ifMissing(List.of());
  }

  /** Reads a node that a notice has named. The member that has sent the notice also has the node. */
  public Call<NodeData> getNoticed(String serverPath) {
    var request = Request.newBuilder().setGet(Get.newBuilder().setPath(serverPath));
    request.getConsistencyBuilder().setLevel(Consistency.Level.LEVEL_SESSION);
    return new Call<>(request, reply -> reply.getRead().getData());
  }

  public Call<NodeAcl> acl(String path) {
    var request = Request.newBuilder().setGetAcl(GetAcl.newBuilder().setPath(chroot.toServer(path)));
    return new Call<>(request, reply -> reply.getRead().getAcl());
  }

  public Call<Long> sync() {
    return new Call<>(Request.newBuilder().setSync(Sync.newBuilder().setPath(chroot.root())), Reply::getZxid);
  }

  public List<Node> tree(String path) {
    var scan = new Scan(this, path, true);
    var found = scan.await(session.calls.loop);
    if (found.isEmpty()) {
      throw new QuorateException(Kind.NO_NODE, path);
    }
    if (scan.denied != null) {
      throw new QuorateException(Kind.NO_AUTH, "cannot read " + scan.denied);
    }
    return List.copyOf(found.values());
  }

  public Create creation(String path, byte[] data, CreateMode mode) {
    var create = Create.newBuilder().setPath(chroot.toServer(path, mode));
    return create.setData(ByteString.copyFrom(data)).setMode(mode).build();
  }

  public Call<String> create(String path, byte[] data, CreateMode mode) {
    checkNotEphemeral(mode);
    var request = Request.newBuilder().setCreate(creation(path, data, mode));
    return new Call<>(request, reply -> chroot.toClient(reply.getWrite().getCreated().getPath()));
  }

  public Call<Stat> set(String path, byte[] data, int version) {
    var set = SetData.newBuilder().setPath(chroot.toServer(path)).setData(ByteString.copyFrom(data));
    return new Call<>(Request.newBuilder().setSetData(set.setVersion(version)), reply -> reply.getWrite().getDataSet());
  }

  public Call<Stat> setAcl(String path, Acl acl, int version) {
    var set = SetAcl.newBuilder().setPath(chroot.toServer(path)).setAcl(acl).setVersion(version);
    return new Call<>(Request.newBuilder().setSetAcl(set), reply -> reply.getWrite().getAclSet());
  }

  public Call<Void> delete(String path, int version) {
    var delete = Delete.newBuilder().setPath(chroot.toServer(path)).setVersion(version);
    return new Call<>(Request.newBuilder().setDelete(delete), reply -> null);
  }

  public Call<Integer> deleteRecursive(String path) {
    var delete = DeleteRecursive.newBuilder().setPath(chroot.toServer(path)).setLimit(DELETED_MAX);
    return new Call<>(Request.newBuilder().setDeleteRecursive(delete), reply -> reply.getWrite().getDeletedRecursive());
  }

  public Call<MultiResponse> commit(Multi multi) {
    multi.getOperationsList().forEach(operation -> checkNotEphemeral(operation.getCreate().getMode()));
    return new Call<>(Request.newBuilder().setMulti(multi), reply -> {
      var response = MultiResponse.newBuilder().setZxid(reply.getZxid());
      for (var result : response.addAllResults(reply.getWrite().getMulti().getResultsList()).getResultsBuilderList()) {
        if (result.hasCreated()) {
          result.getCreatedBuilder().setPath(chroot.toClient(result.getCreated().getPath()));
        }
      }
      return response.build();
    });
  }

  public void ensurePath(String path) {
    try {
      if (exists(path).await().isEmpty()) {
        createWithParents(path, new byte[0]);
      }
    } catch (QuorateException error) {
      if (error.kind() != Kind.NODE_EXISTS) {
        throw error;
      }
    }
  }

  public Stat createWithParents(String path, byte[] data) {
    return createWithParents(path, data, CreateMode.CREATE_MODE_PERSISTENT);
  }

  public Stat createWithParents(String path, byte[] data, CreateMode mode) {
    var request = Request.newBuilder().setCreate(creation(path, data, mode));
    var create = new Call<>(request, reply -> reply.getWrite().getCreated().getStat());
    int slash = path.lastIndexOf('/');
    try {
      return create.await();
    } catch (QuorateException error) {
      if (error.kind() != Kind.NO_NODE || slash == 0) {
        throw error;
      }
    }
    ensurePath(path.substring(0, slash));
    return new Call<>(request, create.convert).await();
  }

  public Stat put(String path, byte[] data) {
    return untilNoConflict(() -> {
      try {
        return set(path, data, ANY_VERSION).await();
      } catch (QuorateException error) {
        if (error.kind() != Kind.NO_NODE) {
          throw error;
        }
        return createWithParents(path, data);
      }
    }, Kind.NODE_EXISTS);
  }

  /** Plans a change again while other clients' writes come in between, until the client's timeout. */
  public <T> T untilNoConflict(Supplier<T> change, Kind... conflicts) {
    Deadline deadline = Waits.after(session.calls.timeout);
    for (int failures = 0; ; failures++) {
      try {
        return change.get();
      } catch (QuorateException error) {
        if (!List.of(conflicts).contains(error.kind()) || deadline.isExpired()) {
          throw error;
        }
        Retries.pause(failures);
      }
    }
  }

  /** Without a handle, nothing would report that the node has vanished with the session. */
  private static void checkNotEphemeral(CreateMode mode) {
    if (mode == CreateMode.CREATE_MODE_EPHEMERAL || mode == CreateMode.CREATE_MODE_EPHEMERAL_SEQUENTIAL) {
      throw new QuorateException(Kind.BAD_ARGUMENTS, "mode: create an ephemeral node with Quorate.ephemeral");
    }
  }

  /** A request that can be sent once, with or without blocking. */
  public final class Call<T> {
    private final Operation operation;
    private final Function<Reply, T> convert;
    private T ifMissing;

    private Call(Request.Builder request, Function<Reply, T> convert) {
      operation = new Operation(request);
      this.convert = convert;
    }

    Operation start() {
      return session.call(operation);
    }

    public T await() {
      try {
        return convert.apply(session.calls.await(this::start));
      } catch (QuorateException error) {
        if (isMissing(error)) {
          return ifMissing;
        }
        throw error;
      }
    }

    public CompletableFuture<T> async() {
      int bytes = Math.min(operation.request.getSerializedSize(), Operation.BYTES_MAX) + CALL_OVERHEAD_BYTES;
      if (!asyncBytes.tryAcquire(bytes)) {
        String message = "the unfinished asynchronous calls exceed " + (ASYNC_BYTES_MAX >> 20) + " MiB; wait for some";
        return CompletableFuture.failedFuture(new QuorateException(Kind.OVERLOADED, message));
      }
      var future = new CompletableFuture<T>();
      start().result.whenCompleteAsync((reply, error) -> {
        asyncBytes.release(bytes);
        if (error == null) {
          future.complete(convert.apply(reply));
        } else if (isMissing((QuorateException) error)) {
          future.complete(ifMissing);
        } else {
          future.completeExceptionally(error);
        }
      }, Callbacks.forResult());
      future.whenComplete((value, error) -> {
        if (!operation.result.isDone()) {
          var cancelled = new QuorateException(Kind.CANCELLED, "the call was cancelled");
          session.calls.loop.execute(() -> operation.giveUp(cancelled));
        }
      });
      return future;
    }

    private Call<T> ifMissing(T value) {
      ifMissing = value;
      return this;
    }

    private boolean isMissing(QuorateException error) {
      return ifMissing != null && error.kind() == Kind.NO_NODE;
    }
  }
}
