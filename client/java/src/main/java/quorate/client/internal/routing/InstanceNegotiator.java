package quorate.client.internal.routing;

import io.grpc.ChannelCredentials;
import io.grpc.InsecureChannelCredentials;
import io.grpc.netty.shaded.io.grpc.netty.GrpcHttp2ConnectionHandler;
import io.grpc.netty.shaded.io.grpc.netty.InternalNettyChannelCredentials;
import io.grpc.netty.shaded.io.grpc.netty.InternalProtocolNegotiator;
import io.grpc.netty.shaded.io.netty.channel.ChannelHandler;
import io.grpc.netty.shaded.io.netty.util.AsciiString;

/**
 * Chooses TLS or plaintext for each connection of a channel. gRPC has no public API for that, so this class uses the
 * hook behind its xDS credentials. Only {@code CallerOptions.withTls} depends on it.
 */
final class InstanceNegotiator implements InternalProtocolNegotiator.ProtocolNegotiator {
  private final InstanceTls tls;
  private final InternalProtocolNegotiator.ProtocolNegotiator plaintext = of(InsecureChannelCredentials.create());
  // A TLS context is expensive, so connections share one until the files or the names change.
  private InternalProtocolNegotiator.ProtocolNegotiator secure;
  private InstanceTls.Material material;
  private InstanceSecurity security;

  private InstanceNegotiator(InstanceTls tls) {
    this.tls = tls;
  }

  static ChannelCredentials credentials(InstanceTls tls) {
    return InternalNettyChannelCredentials.create(new InternalProtocolNegotiator.ClientFactory() {
      @Override
      public InternalProtocolNegotiator.ProtocolNegotiator newNegotiator() {
        return new InstanceNegotiator(tls);
      }

      @Override
      public int getDefaultPort() {
        return 443;
      }
    });
  }

  @Override
  public synchronized ChannelHandler newHandler(GrpcHttp2ConnectionHandler connection) {
    InstanceSecurity required = connection.getEagAttributes().get(InstanceSecurity.KEY);
    if (!required.usesTls()) {
      return plaintext.newHandler(connection);
    }
    InstanceTls.Material current = tls.reload();
    if (current != material || !required.equals(security)) {
      close();
      secure = of(current.credentials(required.names()));
      material = current;
      security = required;
    }
    return secure.newHandler(connection);
  }

  @Override
  public AsciiString scheme() {
    return plaintext.scheme();
  }

  @Override
  public synchronized void close() {
    if (secure != null) {
      secure.close();
    }
  }

  private static InternalProtocolNegotiator.ProtocolNegotiator of(ChannelCredentials credentials) {
    return InternalNettyChannelCredentials.toNegotiator(credentials).newNegotiator();
  }
}
