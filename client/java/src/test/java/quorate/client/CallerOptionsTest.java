package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import io.grpc.Channel;
import io.grpc.Status;
import io.grpc.TlsChannelCredentials;
import io.grpc.TlsServerCredentials;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.StandardCopyOption;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.io.TempDir;
import quorate.client.v1.Instance;

class CallerOptionsTest extends RoutingFixture {
  private static final String IDENTITY = "spiffe://quorate.internal/service/default/";

  @TempDir
  Path files;

  @Test
  void onlyIdempotentCallsAreRetried() throws Exception {
    client.register("web", serve("a"));
    errors.addAll(Collections.nCopies(6, Status.UNAVAILABLE.asRuntimeException()));
    assertEquals("UNAVAILABLE", call(channel(CallerOptions.DEFAULT)));
    assertEquals(5, errors.size());
    var idempotent = channel(CallerOptions.DEFAULT.withIdempotentCalls());
    assertEquals("UNAVAILABLE", call(idempotent));
    assertEquals(2, errors.size());
    assertEquals("a", call(idempotent));
  }

  @Test
  void tlsAndPlaintextInstancesShareTheCallsUntilTheServiceHasAnIdentity() throws Exception {
    Path pki = issue("pki");
    client.register("web", serve("plain"));
    client.register("web", serveTls("secure", pki, "web"));
    client.register("web", serveTls("other", pki, "shop"));
    var channel = channel(tls(pki));
    eventually(() -> tally(channel).equals(Map.of("plain", 10, "secure", 10)));
    assertEquals(Map.of("plain", 20), tally(channel(CallerOptions.DEFAULT)));
    policy("--identity " + IDENTITY + "shop");
    eventually(() -> call(channel).equals("other"));
    assertEquals(Map.of("other", 20), tally(channel));
    assertEquals("UNAUTHENTICATED", call(channel(CallerOptions.DEFAULT)));
    policy("--identity=");
    eventually(() -> tally(channel).equals(Map.of("plain", 10, "secure", 10)));
  }

  @Test
  void theIdentityAlsoAppliesToTheCallersOwnCredentials() throws Exception {
    Path pki = issue("pki");
    client.register("web", serveTls("a", pki, "web"));
    policy("--identity " + IDENTITY + "shop");
    var credentials = TlsChannelCredentials.newBuilder().trustManager(pki.resolve("ca.pem").toFile())
        .keyManager(pki.resolve("shop.default.pem").toFile(), pki.resolve("shop.default-key.pem").toFile());
    var channel = build(client.channelBuilder("quorate:///web", credentials.build()).overrideAuthority("web.default"));
    assertEquals("UNAVAILABLE", call(channel));
    policy("--identity " + IDENTITY + "web");
    eventually(() -> call(channel).equals("a"));
  }

  @Test
  void newConnectionsUseRenewedFilesOnceTheyMatch() throws Exception {
    Path used = issue("used");
    Path renewed = issue("renewed");
    var channel = channel(tls(used));
    client.register("web", serveTls("old", used, "web"));
    client.register("web", serveTls("new", renewed, "web"));
    Files.write(used.resolve("shop.default.pem"), Files.readAllBytes(renewed.resolve("shop.default.pem")));
    assertThrows(IllegalArgumentException.class, () -> tls(used));
    assertEquals(Map.of("old", 20), tally(channel));
    for (String file : List.of("ca.pem", "shop.default-key.pem")) {
      Files.move(renewed.resolve(file), used.resolve(file), StandardCopyOption.ATOMIC_MOVE);
    }
    eventually(() -> call(channel).equals("new"));
  }

  @Test
  void theRightNameFromAnotherCaIsRejected() throws Exception {
    Path pki = issue("pki");
    client.register("web", serveTls("a", pki, "web"));
    Files.write(pki.resolve("ca.pem"), Files.readAllBytes(issue("other").resolve("ca.pem")));
    assertEquals("UNAVAILABLE", call(channel(tls(pki))));
  }

  @Test
  void malformedOptionsFailAtOnce() {
    assertThrows(IllegalArgumentException.class, () -> CallerOptions.DEFAULT.withZone("Zone A"));
    assertThrows(IllegalArgumentException.class, () -> CallerOptions.DEFAULT.withServerName("web:443"));
    assertThrows(IllegalArgumentException.class, () -> CallerOptions.DEFAULT.withTls(files.resolve("missing.pem")));
  }

  private Channel channel(CallerOptions options) {
    return build(client.channelBuilder("quorate:///web", options));
  }

  private Path issue(String directory) throws Exception {
    Path pki = files.resolve(directory);
    quorate("tls", "create-ca", "--dir=" + pki);
    quorate("tls", "create-cert", "service", "web", "--dir=" + pki);
    quorate("tls", "create-cert", "service", "shop", "--dir=" + pki);
    return pki;
  }

  private Instance serveTls(String id, Path pki, String owner) throws IOException {
    var credentials = TlsServerCredentials.newBuilder()
        .keyManager(pki.resolve(owner + ".default.pem").toFile(), pki.resolve(owner + ".default-key.pem").toFile())
        .trustManager(pki.resolve("ca.pem").toFile())
        .clientAuth(TlsServerCredentials.ClientAuth.REQUIRE);
    return serve(id, credentials.build()).toBuilder().setProtocol("grpcs").build();
  }

  private static CallerOptions tls(Path pki) {
    return CallerOptions.DEFAULT.withServerName("web.default")
        .withTls(pki.resolve("ca.pem"), pki.resolve("shop.default.pem"), pki.resolve("shop.default-key.pem"));
  }
}
