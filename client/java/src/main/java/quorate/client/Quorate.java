package quorate.client;

import com.google.protobuf.ByteString;
import io.grpc.ChannelCredentials;
import io.grpc.ClientInterceptor;
import io.grpc.ManagedChannelBuilder;
import io.grpc.MethodDescriptor;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.Optional;
import java.util.OptionalInt;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.concurrent.atomic.AtomicReference;
import java.util.function.BiConsumer;
import java.util.function.Consumer;
import java.util.stream.Stream;
import quorate.client.QuorateException.Kind;
import quorate.client.internal.concurrent.Callbacks;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.nodes.Chroot;
import quorate.client.internal.nodes.NodeEvents;
import quorate.client.internal.nodes.Nodes;
import quorate.client.internal.routing.Instances;
import quorate.client.internal.routing.Picker;
import quorate.client.internal.routing.ResendingCall;
import quorate.client.internal.routing.Resolver;
import quorate.client.internal.routing.RouteFeeds;
import quorate.client.internal.routing.ServiceName;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.GrpcProviders;
import quorate.client.internal.transport.StateWatch;
import quorate.client.internal.transport.Subscription;
import quorate.client.internal.transport.Task;
import quorate.client.v1.Acl;
import quorate.client.v1.Create;
import quorate.client.v1.CreateMode;
import quorate.client.v1.ElectionsGrpc;
import quorate.client.v1.GetResponse;
import quorate.client.v1.Holder;
import quorate.client.v1.Instance;
import quorate.client.v1.LeaderRequest;
import quorate.client.v1.LeaderResponse;
import quorate.client.v1.LockClaim;
import quorate.client.v1.NodeAcl;
import quorate.client.v1.ObserveLeaderRequest;
import quorate.client.v1.ShardPlacement;
import quorate.client.v1.Stat;
import quorate.client.v1.WatchEvent;
import quorate.client.v1.WatchKind;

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
 * its thread, which stays interrupted, or cancel its gRPC context. A cancelled call leaves no lock behind.
 *
 * <p>An asynchronous call ignores interrupts and contexts: cancel its future instead. Unfinished calls can take effect
 * in any order, because each is retried by itself. See {@link quorate.client} for the threads of callbacks.
 *
 * <p>The client has one session, which holds all its locks, ephemeral nodes, registrations and shards. While the
 * connection is lost, calls wait, and the session moves to another member. If it expires, each {@link Holding} is lost,
 * and the client continues with a new session.
 *
 * <p>Any request can fail with {@code UNAVAILABLE}, {@code OVERLOADED}, {@code NO_AUTH}, {@code BAD_ARGUMENTS} or
 * {@code CANCELLED}. A write can also fail with {@code QUOTA_EXCEEDED}, {@code TOO_LARGE} or {@code OUTCOME_UNKNOWN},
 * after which a read of its nodes shows its final outcome. The methods list only their other kinds.
 */
public final class Quorate implements AutoCloseable {
  /** The version that matches any version of a node. */
  public static final int ANY_VERSION = -1;

  static {
    GrpcProviders.registerMissing();
  }

  final Calls calls;
  final RouteFeeds feeds;
  final Session session;
  private final Nodes nodes;
  private final ConfigValues configValues;
  private final AtomicBoolean isClosing = new AtomicBoolean();
  private final CompletableFuture<Void> closed = new CompletableFuture<>();
  private final Chroot chroot;
  private final String namespace;

  Quorate(Session session, Chroot chroot, String namespace) {
    this.session = session;
    calls = session.calls;
    nodes = new Nodes(session, chroot);
    configValues = new ConfigValues(nodes);
    this.chroot = chroot;
    this.namespace = namespace;
    feeds = new RouteFeeds(calls);
  }

  /**
   * Starts to configure a client of these members. A chroot may follow the last, as in {@code a:7400,b:7400/app}.
   *
   * @throws IllegalArgumentException if an endpoint is malformed
   */
  public static QuorateBuilder builder(String... endpoints) {
    return new QuorateBuilder(Endpoints.parse(String.join(",", endpoints)));
  }

  /**
   * Returns a node's data and metadata, and the zxid from which to watch it.
   *
   * @throws QuorateException {@code NO_NODE} if the node does not exist
   */
  public GetResponse get(String path) {
    return nodes.get(path).await();
  }

  /** Returns a node's metadata, if it exists. */
  public Optional<Stat> exists(String path) {
    return nodes.exists(path).await();
  }

  /**
   * Returns the sorted names of a node's children.
   *
   * @throws QuorateException {@code NO_NODE} if the node does not exist
   */
  public List<String> children(String path) {
    return nodes.children(path).await();
  }

  /** Returns the current zxid. A watch from it reports every change that later reads do not show yet. */
  public long sync() {
    return nodes.sync().await();
  }

  /**
   * Creates a persistent node, whose parent must exist.
   *
   * @throws QuorateException {@code NODE_EXISTS}, or {@code NO_NODE} without the parent
   */
  public void create(String path, byte[] data) {
    create(path, data, CreateMode.CREATE_MODE_PERSISTENT);
  }

  /**
   * Creates a persistent, sequential or container node, and returns its path.
   *
   * @throws QuorateException {@code NODE_EXISTS}, or {@code NO_NODE} without the parent
   */
  public String create(String path, byte[] data, CreateMode mode) {
    return nodes.create(path, data, mode).await();
  }

  /** Creates an empty node and its ancestors below the chroot, unless they exist. */
  public void ensurePath(String path) {
    nodes.ensurePath(path);
  }

  /**
   * Sets a node's data if it has this version, which may be {@link #ANY_VERSION}. Returns its new metadata.
   *
   * @throws QuorateException {@code NO_NODE} or {@code BAD_VERSION}
   */
  public Stat set(String path, byte[] data, int version) {
    return nodes.set(path, data, version).await();
  }

  /**
   * Deletes a node without children if it has this version, which may be {@link #ANY_VERSION}.
   *
   * @throws QuorateException {@code NO_NODE}, {@code BAD_VERSION} or {@code NOT_EMPTY}
   */
  public void delete(String path, int version) {
    nodes.delete(path, version).await();
  }

  /**
   * Creates a persistent node, and its missing ancestors as empty nodes.
   *
   * @throws QuorateException {@code NODE_EXISTS} if the node itself exists
   */
  public void createWithParents(String path, byte[] data) {
    nodes.createWithParents(path, data);
  }

  /** Sets a node's data, or creates it as {@link #createWithParents} does. Returns its metadata. */
  public Stat put(String path, byte[] data) {
    return nodes.put(path, data);
  }

  /**
   * Deletes a subtree of up to 100,000 nodes in one transaction, and returns their number.
   *
   * @throws QuorateException {@code NO_NODE} if the node does not exist
   */
  public int deleteRecursive(String path) {
    return nodes.deleteRecursive(path).await();
  }

  /**
   * Returns a node's access control list and metadata.
   *
   * @throws QuorateException {@code NO_NODE} if the node does not exist
   */
  public NodeAcl acl(String path) {
    return nodes.acl(path).await();
  }

  /**
   * Sets a node's access control list if that has this version, which may be {@link #ANY_VERSION}.
   *
   * @throws QuorateException {@code NO_NODE}, {@code BAD_VERSION} or {@code INVALID_ACL}
   */
  public Stat setAcl(String path, Acl acl, int version) {
    return nodes.setAcl(path, acl, version).await();
  }

  /**
   * Returns a subtree with its values, each node before its descendants. The read is not atomic.
   *
   * @throws QuorateException {@code NO_NODE} if the node does not exist
   */
  public List<Node> tree(String path) {
    return nodes.tree(path);
  }

  /** Does the same as {@link #get}, without blocking. */
  public CompletableFuture<GetResponse> getAsync(String path) {
    return nodes.get(path).async();
  }

  /** Does the same as {@link #exists}, without blocking. */
  public CompletableFuture<Optional<Stat>> existsAsync(String path) {
    return nodes.exists(path).async();
  }

  /** Does the same as {@link #children}, without blocking. */
  public CompletableFuture<List<String>> childrenAsync(String path) {
    return nodes.children(path).async();
  }

  /** Does the same as {@link #create(String, byte[])}, without blocking. */
  public CompletableFuture<String> createAsync(String path, byte[] data) {
    return nodes.create(path, data, CreateMode.CREATE_MODE_PERSISTENT).async();
  }

  /** Does the same as {@link #create(String, byte[], CreateMode)}, without blocking. */
  public CompletableFuture<String> createAsync(String path, byte[] data, CreateMode mode) {
    return nodes.create(path, data, mode).async();
  }

  /** Does the same as {@link #set}, without blocking. */
  public CompletableFuture<Stat> setAsync(String path, byte[] data, int version) {
    return nodes.set(path, data, version).async();
  }

  /** Does the same as {@link #delete}, without blocking. */
  public CompletableFuture<Void> deleteAsync(String path, int version) {
    return nodes.delete(path, version).async();
  }

  /** Starts a transaction. */
  public Transaction transaction() {
    return new Transaction(nodes);
  }

  /**
   * Reports each change of a node or of its list of children after a zxid, once and in order. An event lacks a value
   * above 1 KiB if the node has since changed or been deleted, and then has {@code getValue().getNotKept()} set. A
   * negative zxid means the present.
   *
   * @throws QuorateException {@code WATCH_GAP} if the zxid is too old, or {@code QUOTA_EXCEEDED} without a free watch
   */
  public Watch watch(String path, long afterZxid, Consumer<WatchEvent> listener) {
    return new Watch(NodeEvents.watch(nodes, path, WatchKind.WATCH_KIND_PERSISTENT, afterZxid, listener));
  }

  /**
   * Reports each creation, change and deletion in a subtree, as {@link #watch} does for one node.
   *
   * @throws QuorateException {@code WATCH_GAP} if the zxid is too old, or {@code QUOTA_EXCEEDED} without a free watch
   */
  public Watch watchTree(String path, long afterZxid, Consumer<WatchEvent> listener) {
    return new Watch(NodeEvents.watch(nodes, path, WatchKind.WATCH_KIND_RECURSIVE, afterZxid, listener));
  }

  /** Loads a subtree, which need not exist yet, and keeps the copy current. */
  public TreeCache cache(String path) {
    return cache(path, (changed, node) -> {});
  }

  /**
   * Does the same, and passes each loaded, changed or deleted node to the listener, one at a time. The loaded nodes
   * are reported on this thread. The copy waits for the listener, and whatever that throws is logged.
   */
  public TreeCache cache(String path, BiConsumer<String, Optional<Node>> listener) {
    return new TreeCache(nodes, path, listener);
  }

  /** Returns a configuration value, if it is set. Neither the chroot nor the namespace applies to its name. */
  public Optional<ConfigValue> config(String name) {
    return configValues.get(name);
  }

  /** Sets a configuration value of up to 64 KiB, and returns its revision. */
  public int putConfig(String name, byte[] value) {
    return configValues.put(name, value, OptionalInt.empty());
  }

  /**
   * Does the same if {@code revision} is the current one. 0 means that the value must not be set.
   *
   * @throws QuorateException {@code BAD_VERSION} if another revision is current
   */
  public int putConfigIf(String name, byte[] value, int revision) {
    return configValues.put(name, value, OptionalInt.of(revision));
  }

  /** Returns the retained revisions of a configuration value, oldest first. A value that is not set has none. */
  public List<ConfigRevision> configHistory(String name) {
    return configValues.history(name);
  }

  /**
   * Stores the data of an earlier revision as a new one, and returns the new number.
   *
   * @throws QuorateException {@code NO_NODE} if that revision is not retained
   */
  public int rollBackConfig(String name, int revision) {
    return configValues.rollBack(name, revision);
  }

  /**
   * Deletes a configuration value with its history.
   *
   * @throws QuorateException {@code NO_NODE} if the value is not set
   */
  public void deleteConfig(String name) {
    configValues.delete(name);
  }

  /**
   * Reports a configuration value on this thread, and then its changes on callback threads. It may skip a revision that
   * has been replaced. Neither a gap nor the listener's exception ends this watch.
   */
  public Watch watchConfig(String name, Consumer<Optional<ConfigValue>> listener) {
    return configValues.watch(name, listener);
  }

  /**
   * Creates a node that exists until it is closed or lost.
   *
   * @throws QuorateException {@code NODE_EXISTS}, or {@code NO_NODE} without the parent
   */
  public Ephemeral ephemeral(String path, byte[] data) {
    return ephemeral(nodes.creation(path, data, CreateMode.CREATE_MODE_EPHEMERAL));
  }

  /**
   * Creates an ephemeral node whose path is the prefix and a sequence number.
   *
   * @throws QuorateException {@code NO_NODE} without the parent
   */
  public Ephemeral ephemeralSequential(String prefix, byte[] data) {
    return ephemeral(nodes.creation(prefix, data, CreateMode.CREATE_MODE_EPHEMERAL_SEQUENTIAL));
  }

  /**
   * Creates an ephemeral node that returns whenever it is lost. It first waits out another session's node.
   *
   * @throws QuorateException {@code NODE_EXISTS} if the path is still taken after a little over one TTL, or
   *     {@code NO_NODE} without the parent
   */
  public KeptEphemeral keepEphemeral(String path, byte[] data) {
    return new KeptEphemeral(nodes, path, data);
  }

  /**
   * Waits for a lock without a time limit, also through outages.
   *
   * @throws QuorateException {@code NO_AUTH} or {@code QUOTA_EXCEEDED} if the client may not join the queue, or
   *     {@code GUARD_FAILED} if another client deletes its place in the queue
   */
  public Lock lock(String path) {
    return hold(new Lock(nodes, lockClaim(path).build(), false));
  }

  /**
   * Returns the lock, unless it is still taken after {@code wait}, which may be zero. Fails if the cluster has not
   * responded within {@code wait} or half the TTL, whichever is longer, so that a short wait survives a failover.
   * For a strict limit, call this in a gRPC context with a deadline.
   */
  public Optional<Lock> tryLock(String path, Duration wait) {
    return tryHold(new Lock(nodes, lockClaim(path).setNoWait(wait.isZero()).build(), false), wait);
  }

  /**
   * Does the same as {@link #lock}, but shares the lock with other readers. Writers call {@code lock}. A reader waits
   * for all earlier writers, and a writer for all earlier contenders, so neither starves.
   */
  public SharedLock readLock(String path) {
    return hold(new SharedLock(session, lockClaim(path).setReader(true).build()));
  }

  /** Does the same as {@link #tryLock} for a {@link #readLock}. */
  public Optional<SharedLock> tryReadLock(String path, Duration wait) {
    return tryHold(new SharedLock(session, lockClaim(path).setReader(true).setNoWait(wait.isZero()).build()), wait);
  }

  /**
   * Does the same as {@link #lock} for a semaphore, which admits as many holders as it has permits.
   *
   * @throws QuorateException {@code BAD_ARGUMENTS} if the holders use another number of permits
   */
  public SharedLock acquirePermit(String path, int permits) {
    return hold(new SharedLock(session, permitClaim(path, permits).build()));
  }

  /** Does the same as {@link #tryLock} for {@link #acquirePermit}. */
  public Optional<SharedLock> tryAcquirePermit(String path, int permits, Duration wait) {
    return tryHold(new SharedLock(session, permitClaim(path, permits).setNoWait(wait.isZero()).build()), wait);
  }

  /** Returns the work queue at this path, whose node need not exist yet. */
  public WorkQueue queue(String path) {
    return new WorkQueue(nodes, path);
  }

  /**
   * Waits to become the leader. An election is a lock whose holder publishes a value, such as its address. A
   * candidate whose node is deleted joins again.
   *
   * @throws QuorateException {@code NO_AUTH} or {@code QUOTA_EXCEEDED} if the client may not join the queue
   */
  public Lock campaign(String path, byte[] value) {
    return hold(new Lock(nodes, lockClaim(path).setData(ByteString.copyFrom(value)).build(), true));
  }

  /** Joins an election, and runs the job in the background whenever this candidate leads. */
  public LeaderLoop lead(String path, byte[] value, LeaderLoop.Job job) {
    LockClaim claim = lockClaim(path).setData(ByteString.copyFrom(value)).build();
    return new LeaderLoop(calls, path, () -> new Lock(nodes, claim, true), job);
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
    var next = CompletableFuture.completedFuture(request.build());
    return new Watch(Subscription.ofStream(calls, path, ElectionsGrpc.getObserveMethod(), () -> next, response -> {
      // The stream also reports changes of the queue, and a new stream repeats the current state.
      var leader = leaderOf(response);
      var state = leader.map(holder -> holder.toBuilder().clearWaiting().build());
      if (!state.equals(reported.getAndSet(state))) {
        listener.accept(leader);
      }
    }));
  }

  /**
   * Keeps an instance registered. Its generation defaults to the current time, so a restart replaces it at once.
   *
   * @throws QuorateException {@code NODE_EXISTS} if an instance with this id and no lower generation is registered
   */
  public Registration register(String service, Instance instance) {
    return register(service, instance, 0, new ShardListener() {});
  }

  /**
   * Registers an instance that takes its part of the service's shards, as the ring places them.
   *
   * @throws QuorateException {@code BAD_ARGUMENTS} if the service has another number of shards
   */
  public Registration register(String service, Instance instance, int shards, ShardListener listener) {
    return register(service, instance, shards, ShardPlacement.SHARD_PLACEMENT_RING, listener);
  }

  /** Registers an instance that takes shards, and asks for this placement. */
  public Registration register(
      String service, Instance instance, int shards, ShardPlacement placement, ShardListener listener) {
    ServiceName name = serviceName(service);
    return new Registration(session, name, instance, new HeldShards(session, name, shards, placement, listener));
  }

  /** Returns all instances of a service, whatever their status, sorted by id. An unknown service has none. */
  public List<Instance> instances(String service) {
    return Instances.list(calls, serviceName(service));
  }

  /** Reports a service's {@link #instances}, and again after each change. Changes in quick succession are combined. */
  public Watch watchInstances(String service, Consumer<List<Instance>> listener) {
    return new Watch(Instances.watch(calls, serviceName(service), listener));
  }

  /** Follows a service's routing table, for protocols other than gRPC. The service need not exist yet. */
  public Service follow(String service) {
    return follow(service, CallerOptions.DEFAULT);
  }

  /** Follows the routing table for a caller with these options, such as its zone. */
  public Service follow(String service, CallerOptions options) {
    return new Service(new Picker(feeds, serviceName(service), options.settings));
  }

  /**
   * Configures a channel to {@code quorate:///SERVICE}, which follows the service's policy. A call with a {@link #key}
   * goes to that key's owner. Shut the channel down before the client.
   *
   * @throws IllegalArgumentException if the target is malformed
   */
  public ManagedChannelBuilder<?> channelBuilder(String target, CallerOptions options) {
    return Resolver.channelBuilder(feeds, namespace, target, options.settings);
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
    return calls.once(method, request);
  }

  /** Returns whether a member serves the client. */
  public ConnectionState state() {
    return calls.connection.state();
  }

  /** Returns why the client is not connected, or can get no locks and ephemeral nodes. */
  public Optional<QuorateException> fault() {
    // A caller that waits for its team's budget has no handle to ask yet.
    return session.fault().or(() -> calls.tasks.list().stream()
        .filter(task -> task.owner instanceof LeasedNode && !task.established.isDone())
        .flatMap(task -> task.fault().stream())
        .filter(error -> error.kind() == Kind.OVERLOADED)
        .findAny());
  }

  /** Reports the state, and then its changes until the client closes. A slow listener gets only the latest. */
  public Watch watchState(Consumer<ConnectionState> listener) {
    return new Watch(StateWatch.start(calls, listener));
  }

  /**
   * Closes all of the client's watches, locks, nodes and registrations, and waits for that for at most the timeout.
   * It stops waiting for the cluster once the client has been cut off for a TTL.
   * Listeners and shutdown hooks may call this. In a {@link ShardListener} or a leader's job, it does not wait.
   */
  @Override
  public void close() {
    List<Task> open = calls.tasks.close();
    if (isClosing.compareAndSet(false, true)) {
      var released = new ArrayList<CompletableFuture<?>>();
      var listeners = new ArrayList<CompletableFuture<?>>();
      open.forEach(task -> (task.owner instanceof Subscription ? listeners : released).add(task.stop()));
      calls.loop.execute(session::wake);
      // A listener may be the caller, or wait for it in System.exit.
      if (!Callbacks.LISTENERS.ownsCurrentThread()) {
        released.add(calls.loop.atMost(calls.ttl.dividedBy(10), Waits.all(listeners)));
      }
      calls.loop.atMost(calls.timeout, Waits.all(released))
          .thenComposeAsync(stopped -> session.close(), calls.loop)
          .thenRun(() -> closed.complete(null));
    }
    boolean isInJob = open.stream().anyMatch(task -> task.owner instanceof Lock lock && lock.isWorker());
    if (!isInJob && registrations().noneMatch(registration -> registration.shards.isCalling())) {
      // The last step follows the timeout at once.
      Waits.awaitQuietly(calls.timeout.plusMillis(100), closed);
    }
  }

  ServiceName serviceName(String service) {
    return ServiceName.parse(service, namespace);
  }

  private Stream<Registration> registrations() {
    var handles = calls.tasks.list().stream().map(task -> task.owner);
    return handles.filter(Registration.class::isInstance).map(Registration.class::cast);
  }

  private LockClaim.Builder lockClaim(String path) {
    return LockClaim.newBuilder().setPath(chroot.toServer(path)).setData(ByteString.EMPTY);
  }

  private LockClaim.Builder permitClaim(String path, int permits) {
    if (permits < 1) {
      throw new QuorateException(Kind.BAD_ARGUMENTS, "permits must be at least 1");
    }
    return lockClaim(path).setPermits(permits);
  }

  private static <N extends LeasedNode> N hold(N node) {
    node.acquire(Waits.never(), Waits.never());
    return node;
  }

  private static <N extends LeasedNode> Optional<N> tryHold(N node, Duration wait) {
    return node.tryAcquire(wait) ? Optional.of(node) : Optional.empty();
  }

  private Ephemeral ephemeral(Create request) {
    var node = new Ephemeral(nodes, () -> request);
    node.acquire(Waits.after(calls.timeout), Waits.never());
    return node;
  }

  private Optional<Holder> leaderOf(LeaderResponse response) {
    var leader = response.getLeader().toBuilder().setPath(chroot.toClient(response.getLeader().getPath()));
    return response.hasLeader() ? Optional.of(leader.build()) : Optional.empty();
  }
}
