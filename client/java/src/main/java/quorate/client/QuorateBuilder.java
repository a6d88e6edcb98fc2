package quorate.client;

import io.grpc.ChannelCredentials;
import io.grpc.ClientInterceptor;
import io.grpc.Deadline;
import io.grpc.InsecureChannelCredentials;
import io.grpc.ManagedChannelBuilder;
import io.grpc.TlsChannelCredentials;
import java.io.IOException;
import java.nio.file.Path;
import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.function.Consumer;
import quorate.client.internal.concurrent.Loop;
import quorate.client.internal.concurrent.Waits;
import quorate.client.internal.nodes.Chroot;
import quorate.client.internal.session.Session;
import quorate.client.internal.transport.Calls;
import quorate.client.internal.transport.ClientCertificate;
import quorate.client.internal.transport.Connection;
import quorate.client.internal.transport.Errors;
import quorate.client.internal.transport.Login;
import quorate.client.internal.transport.MemberDialer;

/** The settings of a client. Malformed settings throw {@link IllegalArgumentException}. */
public final class QuorateBuilder {
  private final Endpoints endpoints;
  private Chroot chroot;
  private MemberDialer.Security security;
  private Consumer<ManagedChannelBuilder<?>> configure = channel -> {};
  private Login login;
  private String label;
  private String namespace = "default";
  private Duration timeout = Duration.ofSeconds(15);
  private Duration ttl = Duration.ofSeconds(10);

  QuorateBuilder(Endpoints endpoints) {
    this.endpoints = endpoints;
    chroot = endpoints.chroot();
    security = endpoints.requiresTls() ? TlsChannelCredentials::create : InsecureChannelCredentials::create;
  }

  /** Makes all paths relative to this node, as a suffix of the endpoints does. Services are not affected. */
  public QuorateBuilder chroot(String path) {
    String suffix = endpoints.chroot().root();
    if (!suffix.equals("/") && !suffix.equals(path)) {
      throw new IllegalArgumentException("the chroot is both " + suffix + " and " + path + "; give only one");
    }
    chroot = new Chroot(path);
    return this;
  }

  /** Sets the namespace of services whose names have none. A team's namespace is its name. */
  public QuorateBuilder namespace(String namespace) {
    this.namespace = Objects.requireNonNull(namespace);
    return this;
  }

  /** Names the client to operators, in at most 256 bytes. The default is {@code PROGRAM@HOST:PID}. */
  public QuorateBuilder label(String label) {
    this.label = Labels.checked(label);
    return this;
  }

  /** Uses TLS, and trusts the CAs in this PEM file. */
  public QuorateBuilder tls(Path ca) {
    security = () -> TlsChannelCredentials.newBuilder().trustManager(ca.toFile()).build();
    return this;
  }

  /** Uses TLS with a client certificate and its PKCS #8, PKCS #1 or SEC 1 key. Each connection reads them again. */
  public QuorateBuilder tls(Path ca, Path certificate, Path key) {
    security = () -> TlsChannelCredentials.newBuilder()
        .trustManager(ca.toFile())
        .keyManager(new ClientCertificate(certificate, key))
        .build();
    return this;
  }

  /** Uses other transport security, such as TLS with a key store. */
  public QuorateBuilder tls(ChannelCredentials credentials) {
    security = () -> credentials;
    return this;
  }

  /** Logs in with a token, which may be a JWT, or with {@code user:NAME:PASSWORD}. */
  public QuorateBuilder auth(String credential) {
    login = new Login(credential);
    return this;
  }

  /** Logs in with the credential in a file, which may be renewed while the client runs. */
  public QuorateBuilder authFile(Path file) {
    try {
      login = new Login(file);
    } catch (IOException error) {
      throw new IllegalArgumentException("cannot read the credential's file " + file, error);
    }
    return this;
  }

  /** Sets how long a call is retried: 15 s by default, and at most 4 minutes. */
  public QuorateBuilder timeout(Duration timeout) {
    this.timeout = checked("timeout", timeout, Duration.ofMinutes(4));
    return this;
  }

  /** Sets how long the session lasts without a heartbeat: 10 s by default. The cluster clamps it to its range. */
  public QuorateBuilder ttl(Duration ttl) {
    this.ttl = checked("ttl", ttl, Duration.ofDays(1));
    return this;
  }

  /** Adds interceptors to all gRPC calls. They run on the thread that keeps the session, and must not block. */
  public QuorateBuilder intercept(ClientInterceptor... interceptors) {
    var added = List.of(interceptors);
    return configureChannel(channel -> channel.intercept(added));
  }

  /** Adjusts each channel to a member, for example with {@code GrpcOpenTelemetry.configureChannelBuilder}. */
  public QuorateBuilder configureChannel(Consumer<ManagedChannelBuilder<?>> adjustment) {
    configure = configure.andThen(adjustment);
    return this;
  }

  /**
   * Waits until a member serves the client.
   *
   * @throws QuorateException {@code UNAVAILABLE} after the timeout. At once, {@code AUTH_FAILED} for a rejected
   *     credential or certificate, and {@code UNIMPLEMENTED} for a member before 0.9.0 or a cluster version below 8
   */
  public Quorate connect() {
    Deadline deadline = Waits.after(timeout);
    if (login != null) {
      login.read();
    }
    var loop = new Loop();
    var connection = new Connection(loop, new MemberDialer(loop, endpoints.addresses(), security, configure), login);
    var calls = new Calls(loop, connection, timeout, ttl);
    var session = new Session(calls, label == null ? Labels.ofProcess() : label);
    loop.execute(session::start);
    try {
      Waits.await(deadline, connection.worked);
      QuorateException fault = connection.fault();
      if (!connection.worked.isDone() && fault != null) {
        throw fault;
      }
    } catch (QuorateException error) {
      loop.execute(session::close);
      throw Errors.rethrown(error);
    }
    return new Quorate(session, chroot, namespace);
  }

  private static Duration checked(String name, Duration value, Duration max) {
    if (value.compareTo(max) > 0 || value.toMillis() < 1) {
      throw new IllegalArgumentException(name + " must be between 1 ms and " + max.toSeconds() + " s");
    }
    return value;
  }
}
