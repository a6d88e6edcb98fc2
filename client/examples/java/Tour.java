import io.grpc.InsecureChannelCredentials;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthGrpc;
import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.services.HealthStatusManager;
import java.io.IOException;
import java.net.InetSocketAddress;
import java.nio.file.Path;
import java.util.concurrent.CompletableFuture;
import quorate.client.Quorate;
import quorate.client.v1.Instance;
import quorate.client.v1.WatchEvent;

/** Uses each main feature, as the team shop. Takes the endpoints, and for TLS a CA, a certificate and its key. */
public final class Tour {
  public static void main(String[] arguments) throws IOException {
    var server = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
        .addService(new HealthStatusManager().getHealthService()).build().start();
    var instance = Instance.newBuilder().setId("cart-1").setAddress("127.0.0.1").putPorts("main", server.getPort());
    var settings = Quorate.builder(arguments[0]).chroot("/apps/shop").namespace("shop");
    if (arguments.length > 1) {
      settings.tls(Path.of(arguments[1]), Path.of(arguments[2]), Path.of(arguments[3]));
    } else {
      // `quorated dev` has no team yet, and so lacks the team's node.
      try (var client = Quorate.builder(arguments[0]).connect()) {
        client.ensurePath("/apps/shop");
      }
    }

    // Closing the client also closes the ephemeral node, the watch and the registration.
    try (var client = settings.connect()) {
      System.out.println("present as " + client.ephemeral("/cart-1", new byte[0]).path());

      client.ensurePath("/limit");
      var limit = client.get("/limit");
      var change = new CompletableFuture<WatchEvent>();
      client.watch("/limit", limit.getZxid(), change::complete);
      client.set("/limit", "20".getBytes(), limit.getStat().getVersion());
      System.out.println("the limit is " + change.join().getValue().getData().toStringUtf8());

      try (var lock = client.lock("/locks/limit")) {
        client.transaction().guard(lock).set("/limit", "30".getBytes()).commit();
      }

      client.register("cart", instance.build());
      var channel = client.channelBuilder("quorate:///cart", InsecureChannelCredentials.create()).build();
      var owner = HealthGrpc.newBlockingStub(channel).withInterceptors(Quorate.key("customer-42"));
      System.out.println("the owner is " + owner.check(HealthCheckRequest.getDefaultInstance()).getStatus());
      channel.shutdown();
    } finally {
      server.shutdown();
    }
  }
}
