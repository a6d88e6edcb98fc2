package quorate.client;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.ClientInterceptor;
import io.grpc.ManagedChannelBuilder;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.Consumer;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Child;
import quorate.client.v1.CreateMode;
import quorate.client.v1.CreateRequest;
import quorate.client.v1.DeleteRequest;
import quorate.client.v1.ElectionsGrpc;
import quorate.client.v1.ExistsRequest;
import quorate.client.v1.GetRequest;
import quorate.client.v1.GetResponse;
import quorate.client.v1.Holder;
import quorate.client.v1.Instance;
import quorate.client.v1.LeaderRequest;
import quorate.client.v1.LeaderResponse;
import quorate.client.v1.ListRequest;
import quorate.client.v1.ObserveLeaderRequest;
import quorate.client.v1.Position;
import quorate.client.v1.SetRequest;
import quorate.client.v1.ShardPlacement;
import quorate.client.v1.Stat;
import quorate.client.v1.SyncRequest;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;
import quorate.client.v1.WatchRequest;
import quorate.client.v1.ZnodesGrpc;

/**
 * A client of a Quorate cluster, which all threads of a process can share.
 *
 * <pre>{@code
 * try (var client = Quorate.builder("127.0.0.1:7400").connect(); var lock = client.lock("/locks/ledger")) {
 *   client.transaction().guard(lock).create("/ledger", new byte[0]).commit();
 * }
 * }</pre>
 *
 * <p>Calls block, and fail over between members until the {@linkplain QuorateBuilder#timeout timeout}. Reads are
 * linearizable, and each write takes effect once. Failures throw {@link QuorateException}. To cancel a call, interrupt
 * its thread, which stays interrupted, or cancel its gRPC context. A cancelled call leaves no lease behind.
 */
public final class Quorate implements AutoCloseable {
  /** The version that matches any version of a node. */
  public static final int ANY_VERSION = -1;
  /** The largest unsigned ordinal, which is after all events of a transaction. */
  private static final int END_OF_TRANSACTION = -1;

  static {
    GrpcProviders.registerMissing();
  }

  final Calls calls;
  final RouteFeeds feeds;
  private final Chroot chroot;
  private final String namespace;

  Quorate(Calls calls, Chroot chroot, String namespace) {
    this.calls = calls;
    this.chroot = chroot;
    this.namespace = namespace;
    feeds = new RouteFeeds(calls);
  }

  /** Starts to configure a client of these members. A chroot may follow the last, as in {@code a:7400,b:7400/app}. */
  public static QuorateBuilder builder(String... endpoints) {
    return new QuorateBuilder(Endpoints.parse(String.join(",", endpoints)));
  }

  /** Returns a node's data and metadata, and the zxid from which to watch it. */
  public GetResponse get(String path) {
    return calls.idempotent(ZnodesGrpc.getGetMethod(), GetRequest.newBuilder().setPath(chroot.toServer(path)).build());
  }

  /** Returns a node's metadata, if it exists. */
  public Optional<Stat> exists(String path) {
    var request = ExistsRequest.newBuilder().setPath(chroot.toServer(path)).build();
    var response = calls.idempotent(ZnodesGrpc.getExistsMethod(), request);
    return response.hasStat() ? Optional.of(response.getStat()) : Optional.empty();
  }

  /** Returns the sorted names of a node's children. */
  public List<String> children(String path) {
    var request = ListRequest.newBuilder().setPath(chroot.toServer(path)).build();
    return calls.retry(Waits.after(calls.timeout), false, deadline -> {
      var children = new ArrayList<Child>();
      calls.stream(ZnodesGrpc.getListMethod(), request, deadline, part -> children.addAll(part.getChildrenList()));
      return children.stream().map(Child::getName).toList();
    });
  }

  /** Returns the current zxid. A watch from it reports every change that later reads do not show yet. */
  public long sync() {
    var request = SyncRequest.newBuilder().setPath(chroot.root()).build();
    return calls.idempotent(ZnodesGrpc.getSyncMethod(), request).getZxid();
  }

  /** Creates a persistent node, whose parent must exist. */
  public void create(String path, byte[] data) {
    create(path, data, CreateMode.CREATE_MODE_PERSISTENT);
  }

  /** Creates a persistent, sequential or container node, and returns its path. */
  public String create(String path, byte[] data, CreateMode mode) {
    var request = createRequest(path, data, mode);
    return chroot.toClient(calls.write(ZnodesGrpc.getCreateMethod(), id -> request.setRequestId(id).build()).getPath());
  }

  /** Creates an empty node and its ancestors below the chroot, unless they exist. */
  public void ensurePath(String path) {
    if (exists(path).isPresent()) {
      return;
    }
    try {
      create(path, new byte[0]);
    } catch (QuorateException error) {
      int slash = path.lastIndexOf('/');
      if (error.kind() == Kind.NO_NODE && slash > 0) {
        ensurePath(path.substring(0, slash));
        ensurePath(path);
      } else if (error.kind() != Kind.NODE_EXISTS) {
        throw error;
      }
    }
  }

  /** Sets a node's data if it has this version, which may be {@link #ANY_VERSION}. Returns its new metadata. */
  public Stat set(String path, byte[] data, int version) {
    var request = SetRequest.newBuilder().setPath(chroot.toServer(path)).setVersion(version);
    request.setData(ByteString.copyFrom(data));
    return calls.write(ZnodesGrpc.getSetMethod(), id -> request.setRequestId(id).build()).getStat();
  }

  /** Deletes a node without children if it has this version, which may be {@link #ANY_VERSION}. */
  public void delete(String path, int version) {
    var request = DeleteRequest.newBuilder().setPath(chroot.toServer(path)).setVersion(version);
    calls.write(ZnodesGrpc.getDeleteMethod(), id -> request.setRequestId(id).build());
  }

  /** Starts a transaction. */
  public Transaction transaction() {
    return new Transaction(calls, chroot);
  }

  /**
   * Reports each change of a node or of its list of children after a zxid, once and in order. An event may omit a value
   * above 1 KiB, and then has {@code getValue().getNotKept()} set.
   */
  public Watch watch(String path, long afterZxid, Consumer<WatchEvent> listener) {
    return watch(path, WatchKind.WATCH_KIND_PERSISTENT, afterZxid, listener);
  }

  /** Reports each creation, change and deletion in a subtree, as {@link #watch} does for one node. */
  public Watch watchTree(String path, long afterZxid, Consumer<WatchEvent> listener) {
    return watch(path, WatchKind.WATCH_KIND_RECURSIVE, afterZxid, listener);
  }

  /** Creates a node that exists until it is closed or lost. */
  public Ephemeral ephemeral(String path, byte[] data) {
    return ephemeral(createRequest(path, data, CreateMode.CREATE_MODE_EPHEMERAL));
  }

  /** Creates an ephemeral node whose path is the prefix and a sequence number. */
  public Ephemeral ephemeralSequential(String prefix, byte[] data) {
    return ephemeral(createRequest(prefix, data, CreateMode.CREATE_MODE_EPHEMERAL_SEQUENTIAL));
  }

  /** Waits for a lock without a time limit, also through outages. */
  public Lock lock(String path) {
    return campaign(path, new byte[0]);
  }

  /**
   * Returns the lock, unless it is still taken after {@code wait}, which may be zero. Fails if the cluster has not
   * responded within {@code wait} or half the TTL, whichever is longer.
   */
  public Optional<Lock> tryLock(String path, Duration wait) {
    var lock = new Lock(calls, chroot.toServer(path), new byte[0]);
    Duration start = Collections.max(List.of(wait, calls.ttl.dividedBy(2)));
    return lock.acquire(Waits.after(start), Waits.after(wait)) ? Optional.of(lock) : Optional.empty();
  }

  /** Waits to become the leader. An election is a lock whose holder publishes a value, such as its address. */
  public Lock campaign(String path, byte[] value) {
    var lock = new Lock(calls, chroot.toServer(path), value);
    lock.acquire(Waits.never(), Waits.never());
    return lock;
  }

  /** Returns the leader of an election, or the holder of a lock. */
  public Optional<Holder> leader(String path) {
    var request = LeaderRequest.newBuilder().setPath(chroot.toServer(path)).build();
    try {
      return leaderOf(calls.idempotent(ElectionsGrpc.getLeaderMethod(), request));
    } catch (QuorateException error) {
      if (error.kind() == Kind.NO_NODE) {
        return Optional.empty();
      }
      throw error;
    }
  }

  /** Reports the current leader, and then each change of the leader or its value. */
  public Watch watchLeader(String path, Consumer<Optional<Holder>> listener) {
    var request = ObserveLeaderRequest.newBuilder().setPath(chroot.toServer(path));
    var reported = new AtomicReference<Optional<Holder>>();
    return new Watch(calls, path, ElectionsGrpc.getObserveMethod(), request::build, response -> {
      // The stream also reports changes of the queue, and a new stream repeats the current state.
      var leader = leaderOf(response);
      var state = leader.map(holder -> holder.toBuilder().clearWaiting().build());
      if (!state.equals(reported.getAndSet(state))) {
        listener.accept(leader);
      }
    });
  }

  /** Keeps an instance registered. Its generation defaults to the current time, so a restart replaces it at once. */
  public Registration register(String service, Instance instance) {
    return register(service, instance, 0, new ShardListener() {});
  }

  /** Registers an instance that takes its part of the service's shards, as the ring places them. */
  public Registration register(String service, Instance instance, int shards, ShardListener listener) {
    return register(service, instance, shards, ShardPlacement.SHARD_PLACEMENT_RING, listener);
  }

  /** Registers an instance that takes shards, and asks for this placement. */
  public Registration register(
      String service, Instance instance, int shards, ShardPlacement placement, ShardListener listener) {
    ServiceName name = serviceName(service);
    return new Registration(calls, name, instance, new HeldShards(name, shards, placement, listener));
  }

  /** Returns all instances of a service, whatever their status, sorted by id. An unknown service has none. */
  public List<Instance> instances(String service) {
    return Instances.list(calls, serviceName(service));
  }

  /** Reports a service's {@link #instances}, and again after each change. Changes in quick succession are combined. */
  public Watch watchInstances(String service, Consumer<List<Instance>> listener) {
    return Instances.watch(calls, serviceName(service), listener);
  }

  /** Follows a service's routing table, for protocols other than gRPC. The service need not exist yet. */
  public Service follow(String service) {
    return follow(service, CallerOptions.DEFAULT);
  }

  /** Follows the routing table for a caller with these options, such as its zone. */
  public Service follow(String service, CallerOptions options) {
    return new Service(feeds, serviceName(service), options);
  }

  /**
   * Configures a channel to {@code quorate:///SERVICE}, which follows the service's policy. A call with a {@link #key}
   * goes to that key's owner. Shut the channel down before the client.
   */
  public ManagedChannelBuilder<?> channelBuilder(String target, CallerOptions options) {
    return Resolver.channelBuilder(this, target, options);
  }

  /** Configures a channel that reaches all instances with {@code credentials}. */
  public ManagedChannelBuilder<?> channelBuilder(String target, ChannelCredentials credentials) {
    return channelBuilder(target, CallerOptions.DEFAULT.withCredentials(credentials));
  }

  /**
   * Returns an interceptor that gives a stub's calls a key. While the key's shard has no holder, a call waits until its
   * deadline. A call with a single request that gets a {@link Registration#rejection} is sent again for up to 5 s.
   */
  public static ClientInterceptor key(String key) {
    return ResendingCall.withKey(key);
  }

  /**
   * Sends any unary request of the gRPC API to a healthy member, once and unchanged: without a request id, the chroot
   * or the namespace. Fails with {@link Kind#OUTCOME_UNKNOWN} if the response is lost.
   */
  public <Q, R> R call(MethodDescriptor<Q, R> method, Q request) {
    try {
      return calls.once(method, request, Waits.after(calls.timeout));
    } catch (QuorateException error) {
      boolean isLost = error.isAmbiguous() && (error.kind() == Kind.UNAVAILABLE || error.kind() == Kind.CANCELLED);
      throw isLost ? new QuorateException(Kind.OUTCOME_UNKNOWN, "the call got no response", error) : error;
    }
  }

  /** Closes all of the client's watches, locks, nodes and registrations, and waits for that for at most the timeout. */
  @Override
  public void close() {
    calls.close();
  }

  ServiceName serviceName(String service) {
    return ServiceName.parse(service, namespace);
  }

  private CreateRequest.Builder createRequest(String path, byte[] data, CreateMode mode) {
    var request = CreateRequest.newBuilder().setPath(chroot.toServer(path, mode));
    return request.setData(ByteString.copyFrom(data)).setMode(mode);
  }

  private Ephemeral ephemeral(CreateRequest.Builder request) {
    var node = new Ephemeral(calls, chroot, request);
    node.acquire(Waits.after(calls.timeout), Waits.never());
    return node;
  }

  private Watch watch(String path, WatchKind kind, long afterZxid, Consumer<WatchEvent> listener) {
    var request = WatchRequest.newBuilder().setPath(chroot.toServer(path)).setKind(kind).setWithValue(true);
    request.setSince(Position.newBuilder().setZxid(afterZxid).setOrdinal(END_OF_TRANSACTION));
    return new Watch(calls, path, ZnodesGrpc.getWatchMethod(), request::build, response -> {
      if (response.hasEvent()) {
        WatchEvent event = response.getEvent();
        request.setSince(event.getPosition());
        listener.accept(event.toBuilder().setPath(chroot.toClient(event.getPath())).build());
      } else if (response.hasDeliveredThrough()) {
        // Otherwise the position of a quiet node would fall out of the change log.
        request.setSince(response.getDeliveredThrough());
      }
    });
  }

  private Optional<Holder> leaderOf(LeaderResponse response) {
    var leader = response.getLeader().toBuilder().setPath(chroot.toClient(response.getLeader().getPath()));
    return response.hasLeader() ? Optional.of(leader.build()) : Optional.empty();
  }
}
