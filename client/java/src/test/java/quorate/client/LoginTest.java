package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import io.grpc.netty.shaded.io.grpc.netty.NettyServerBuilder;
import io.grpc.protobuf.services.HealthStatusManager;
import java.net.InetSocketAddress;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Optional;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.ErrorCause;
import quorate.client.v1.WatchEvent;

class LoginTest extends ClusterFixture {
  private static final String ADMIN = "--endpoints=unix:" + System.getenv("ADMIN_SOCKET");

  @Test
  void aCredentialThatNeverWorkedIsNotRetried() {
    // Retrying would outlast the test's own timeout.
    var settings = settings(MEMBER).timeout(Duration.ofMinutes(4));
    assertFails(Kind.AUTH_FAILED, settings.auth("qt_wrong")::connect);
    var error = assertFails(Kind.AUTH_FAILED, settings.auth("user:nobody:wrong")::connect);
    assertEquals(ErrorCause.ERROR_CAUSE_CREDENTIAL_INVALID, error.errorCause());
  }

  @Test
  void everythingSurvivesATokenThatIsRenewedLate(@TempDir Path directory) throws Exception {
    Path file = Files.writeString(directory.resolve("token"), quorate(ADMIN, "token", "create", name, "--ttl", "1h"));
    var user = connect(settings(MEMBER).authFile(file));
    var registration = user.register("web", instance("a", 1), 1, new ShardListener() {});
    var lock = user.lock("/lock");
    var node = user.ephemeral("/node", EMPTY);
    var change = new CompletableFuture<WatchEvent>();
    var watch = user.watch("/late", user.sync(), change::complete);
    var web = user.follow("web");
    List<Supplier<Optional<QuorateException>>> faults =
        List.of(registration::fault, lock::fault, node::fault, watch::fault, web::fault);

    quorate(ADMIN, "token", "revoke", name);
    for (var fault : faults) {
      eventually(() -> fault.get().filter(error -> error.kind() == Kind.AUTH_FAILED).isPresent());
    }
    eventually(() -> user.fault().orElseThrow().errorCause() == ErrorCause.ERROR_CAUSE_CREDENTIAL_EXPIRED);
    var write = background(() -> user.transaction().guard(lock).guard(node).create("/late", EMPTY).commit());
    Files.writeString(file, quorate(ADMIN, "token", "create", name, "--ttl", "1h"));
    assertEquals(write.get().getZxid(), change.get().getPosition().getZxid());
    eventually(() -> faults.stream().allMatch(fault -> fault.get().isEmpty()));
    assertTrue(lock.isValid() && node.isValid() && registration.isValid());
  }

  @Test
  void aMemberWithoutTheHealthOfSessionsIsTooOld() throws Exception {
    var old = NettyServerBuilder.forAddress(new InetSocketAddress("127.0.0.1", 0))
        .addService(new HealthStatusManager().getHealthService()).build().start();
    resources.add(old::shutdownNow);
    var settings = settings("127.0.0.1:" + old.getPort()).timeout(Duration.ofMinutes(4));
    assertTrue(assertFails(Kind.UNIMPLEMENTED, settings::connect).getMessage().contains("quorate cluster upgrade"));
  }
}
