package quorate.client.internal.routing;

import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientCall;
import io.grpc.ClientInterceptor;
import io.grpc.ManagedChannel;
import io.grpc.MethodDescriptor;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;

/**
 * The resolvers of one builder's channels that have made no call yet. Such a channel connects to the instances of a
 * standby table. Its first call waits for a new table, because the standby may lack an instance that has just
 * registered.
 */
final class Standbys implements ClientInterceptor {
  private final Queue<Resolver> resolvers = new ConcurrentLinkedQueue<>();

  /** Makes a new channel leave its idle mode, which starts its resolver on this thread. */
  synchronized void start(ManagedChannel channel) {
    channel.getState(true);
  }

  /** Adds a resolver that is starting, and returns true, unless a call has started it. */
  boolean tryAdd(Resolver resolver) {
    return Thread.holdsLock(this) && resolvers.add(resolver);
  }

  void remove(Resolver resolver) {
    resolvers.remove(resolver);
  }

  @Override
  public <Q, R> ClientCall<Q, R> interceptCall(MethodDescriptor<Q, R> method, CallOptions options, Channel next) {
    for (Resolver resolver = resolvers.poll(); resolver != null; resolver = resolvers.poll()) {
      resolver.onFirstCall();
    }
    return next.newCall(method, options);
  }
}
