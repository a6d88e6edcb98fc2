package quorate.client;

import com.google.protobuf.ByteString;
import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptor;
import io.grpc.ClientInterceptors;
import io.grpc.InsecureChannelCredentials;
import io.grpc.InsecureServerCredentials;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.Server;
import io.grpc.ServerCredentials;
import io.grpc.ServerServiceDefinition;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.protobuf.services.HealthStatusManager;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import io.grpc.stub.ServerCalls;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.net.URI;
import java.util.HashMap;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.function.UnaryOperator;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import quorate.client.v1.Instance;
import quorate.client.v1.LocateRequest;
import quorate.client.v1.RingGrpc;

/** Runs instances of the service {@code web}, which respond with their ids, and calls them. */
abstract class RoutingFixture extends ClusterFixture {
  private static final MethodDescriptor.Marshaller<StringValue> TEXT = ProtoUtils.marshaller(StringValue.of(""));
  static final MethodDescriptor<StringValue, StringValue> METHOD = MethodDescriptor.newBuilder(TEXT, TEXT)
      .setFullMethodName("test.Web/Get").setType(MethodDescriptor.MethodType.UNARY).build();

  /** The errors with which the instances respond to the next requests. */
  final BlockingQueue<StatusRuntimeException> errors = new LinkedBlockingQueue<>();
  /** The ids of instances that fail all requests, and of those that add their responses to {@code held}. */
  final Set<String> failing = ConcurrentHashMap.newKeySet();
  final Set<String> holding = ConcurrentHashMap.newKeySet();
  final BlockingQueue<Runnable> held = new LinkedBlockingQueue<>();
  final Map<String, Server> servers = new HashMap<>();
  final Map<String, HealthStatusManager> health = new HashMap<>();

  Instance serve(String id) throws IOException {
    return serve(id, InsecureServerCredentials.create());
  }

  Instance serve(String id, ServerCredentials credentials) throws IOException {
    var service = ServerServiceDefinition.builder("test.Web");
    service.addMethod(METHOD, ServerCalls.asyncUnaryCall((request, response) -> {
      Runnable respond = () -> {
        response.onNext(StringValue.of(id));
        response.onCompleted();
      };
      var error = failing.contains(id) ? Status.UNAVAILABLE.asRuntimeException() : errors.poll();
      if (error != null) {
        response.onError(error);
      } else if (holding.contains(id)) {
        held.add(respond);
      } else {
        respond.run();
      }
    }));
    var address = new InetSocketAddress("127.0.0.1", 0);
    health.put(id, new HealthStatusManager());
    var server = NettyServerBuilder.forAddress(address, credentials).addService(service.build())
        .addService(health.get(id).getHealthService()).build();
    resources.add(server::shutdownNow);
    servers.put(id, server);
    return instance(id, server.start().getPort());
  }

  void register(String id, UnaryOperator<Instance.Builder> settings) throws IOException {
    client.register("web", settings.apply(serve(id).toBuilder()).build());
  }

  /** Registers an instance at the address of a relay, which can cut it off. */
  Relay registerRelayed(Instance instance) throws IOException {
    var link = new Relay("127.0.0.1:" + instance.getPortsOrThrow("main"));
    resources.add(link);
    resources.add(link::heal);
    client.register("web", instance.toBuilder().putPorts("main", URI.create("//" + link.endpoint()).getPort()).build());
    return link;
  }

  void policy(String flags) throws IOException, InterruptedException {
    quorate(("service policy " + name + "/web --force " + flags).split(" "));
  }

  ManagedChannel channel(Quorate caller) {
    return build(caller.channelBuilder("quorate:///web", InsecureChannelCredentials.create()));
  }

  ManagedChannel build(ManagedChannelBuilder<?> builder) {
    var channel = builder.build();
    resources.add(channel::shutdownNow);
    return channel;
  }

  String locate(String key) {
    var request = LocateRequest.newBuilder().setNamespace(name).setService("web").setKey(ByteString.copyFromUtf8(key));
    return client.call(RingGrpc.getLocateMethod(), request.build()).getOwners(0).getId();
  }

  /** Returns the id of the instance that has responded, or the status code. */
  static String call(Channel channel, ClientInterceptor... interceptors) {
    return call(ClientInterceptors.intercept(channel, interceptors), CallOptions.DEFAULT);
  }

  static String call(Channel channel, CallOptions options) {
    try {
      return ClientCalls.blockingUnaryCall(channel, METHOD, options, StringValue.of("")).getValue();
    } catch (StatusRuntimeException error) {
      return error.getStatus().getCode().name();
    }
  }

  /** Counts the results of 20 calls. */
  static Map<String, Integer> tally(Channel channel, ClientInterceptor... interceptors) {
    var results = Stream.generate(() -> call(channel, interceptors)).limit(20);
    return results.collect(Collectors.toMap(result -> result, result -> 1, Integer::sum));
  }

  static ClientInterceptor header(String name, String value) {
    var headers = new Metadata();
    headers.put(Metadata.Key.of(name, Metadata.ASCII_STRING_MARSHALLER), value);
    return MetadataUtils.newAttachHeadersInterceptor(headers);
  }
}
