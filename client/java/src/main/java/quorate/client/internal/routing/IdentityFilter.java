package quorate.client.internal.routing;

import io.grpc.Attributes;
import io.grpc.ClientTransportFilter;
import io.grpc.Grpc;
import io.grpc.Status;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import javax.net.ssl.SSLPeerUnverifiedException;
import quorate.client.v1.RoutingPlan;

/** Checks a service's identity on connections that the caller's own credentials have opened, before any call. */
final class IdentityFilter extends ClientTransportFilter {
  volatile RoutingPlan plan = RoutingPlan.getDefaultInstance();
  private final RouteFeeds feeds;
  private final ServiceName name;

  IdentityFilter(RouteFeeds feeds, ServiceName name) {
    this.feeds = feeds;
    this.name = name;
  }

  @Override
  public Attributes transportReady(Attributes transport) {
    RoutingPlan current = plan;
    if (!current.hasIdentity()) {
      return transport;
    }
    var session = transport.get(Grpc.TRANSPORT_ATTR_SSL_SESSION);
    // The caller has chosen plaintext, perhaps because a sidecar adds TLS.
    if (session == null) {
      feeds.warnOnce("cannot verify the identity of " + name + " without TLS; use CallerOptions.withTls");
      return transport;
    }
    try {
      InstanceSecurity.verify((X509Certificate) session.getPeerCertificates()[0], current.getIdentity().getNamesList());
      return transport;
    } catch (CertificateException | SSLPeerUnverifiedException error) {
      throw Status.UNAVAILABLE.withDescription(error.getMessage()).asRuntimeException();
    }
  }
}
