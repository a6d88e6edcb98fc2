package quorate.client.internal.routing;

import io.grpc.Attributes;
import java.security.cert.CertificateException;
import java.security.cert.X509Certificate;
import java.util.ArrayList;
import java.util.List;
import java.util.Objects;
import java.util.function.Function;
import quorate.client.v1.RoutingTarget;

/**
 * How to secure the connection to an instance.
 *
 * @param names the names of which its certificate must have one
 * @param serverName the name to send with SNI
 */
public record InstanceSecurity(boolean usesTls, List<String> names, String serverName) {
  static final Attributes.Key<InstanceSecurity> KEY = Attributes.Key.create("quorate-security");
  static final InstanceSecurity PLAINTEXT = new InstanceSecurity(false, List.of(), "");
  static final String DAMAGED = "the service's identity is damaged; set it again with `quorate service policy`";
  // The types of subject alternative names in RFC 5280.
  private static final Integer DNS_NAME = 2;
  private static final Integer URI_NAME = 6;

  /** Returns the security of each of a table's targets. */
  static Function<RoutingTarget, InstanceSecurity> of(Routes routes, ServiceName service, CallerSettings options) {
    String host = routes.plan.getServerName().isEmpty() ? service.host() : routes.plan.getServerName();
    if (routes.plan.hasIdentity()) {
      var identified = new InstanceSecurity(true, List.copyOf(routes.plan.getIdentity().getNamesList()), host);
      return target -> identified;
    }
    String name = Objects.requireNonNullElse(options.serverName(), host);
    var named = new InstanceSecurity(true, List.of(name), isSpiffeId(name) ? host : name);
    return target -> target.getTls() ? named : PLAINTEXT;
  }

  /** Returns whether the service's stored identity is damaged, so that no instance may be called. */
  boolean isDamaged() {
    return usesTls && names.isEmpty();
  }

  /** Returns why a channel with these options must not connect, or null. */
  String refusal(CallerSettings options) {
    if (isDamaged()) {
      return DAMAGED;
    }
    boolean lacksTls = usesTls && options.tls() == null && options.credentials() == null;
    return lacksTls ? "the instance requires TLS; pass its CA to CallerOptions.withTls" : null;
  }

  /** Checks that a certificate has one of the names. */
  static void verify(X509Certificate certificate, List<String> names) throws CertificateException {
    var presented = new ArrayList<String>();
    for (List<?> entry : Objects.requireNonNullElse(certificate.getSubjectAlternativeNames(), List.<List<?>>of())) {
      if (entry.get(1) instanceof String value) {
        if (names.stream().anyMatch(name -> matches(entry.get(0), value, name))) {
          return;
        }
        presented.add(value);
      }
    }
    throw new CertificateException(
        "the instance's certificate names " + presented + ", but the service requires one of " + names);
  }

  private static boolean matches(Object type, String presented, String name) {
    if (isSpiffeId(name)) {
      return type.equals(URI_NAME) && presented.equals(name);
    }
    // A wildcard stands for the first label, and needs two more: "*.default" would cover a whole namespace.
    int dot = name.indexOf('.');
    boolean isCovered = dot != name.lastIndexOf('.') && presented.equalsIgnoreCase("*" + name.substring(dot));
    return type.equals(DNS_NAME) && (isCovered || presented.equalsIgnoreCase(name));
  }

  private static boolean isSpiffeId(String name) {
    return name.startsWith("spiffe://");
  }
}
