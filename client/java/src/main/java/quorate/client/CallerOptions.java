package quorate.client;

import io.grpc.ChannelCredentials;
import java.nio.file.Path;
import java.util.List;
import java.util.Objects;
import quorate.client.internal.routing.CallerSettings;
import quorate.client.internal.routing.InstanceTls;

/** How a program calls a service. The options are immutable, and each method returns a changed copy. */
public final class CallerOptions {
  /** A caller in an unknown zone, which uses only plaintext and repeats no call that may have run. */
  public static final CallerOptions DEFAULT = new CallerOptions("", null, null, null, false);
  private static final String LABEL = "[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?";

  final CallerSettings settings;

  private CallerOptions(
      String zone, InstanceTls tls, ChannelCredentials credentials, String serverName, boolean isIdempotent) {
    settings = new CallerSettings(zone, tls, credentials, serverName, isIdempotent);
  }

  /** Sets the caller's zone, whose instances a zone-aware policy prefers. Empty means an unknown zone. */
  public CallerOptions withZone(String zone) {
    if (!zone.isEmpty() && !zone.matches(LABEL)) {
      throw new IllegalArgumentException("the zone \"" + zone + "\" must be at most 63 of a-z, 0-9 and inner hyphens");
    }
    return new CallerOptions(
        zone, settings.tls(), settings.credentials(), settings.serverName(), settings.isIdempotent());
  }

  /**
   * Uses TLS for the instances that need it, and plaintext for the others. An instance's certificate must come from a
   * CA in this PEM file, and have the service's identity. Each new connection reads the file again.
   *
   * @throws IllegalArgumentException if the file is unusable
   */
  public CallerOptions withTls(Path ca) {
    return withSecurity(new InstanceTls(List.of(ca)), null);
  }

  /** Does the same as {@link #withTls(Path)}, and presents a certificate, which may be renewed at any time. */
  public CallerOptions withTls(Path ca, Path certificate, Path key) {
    return withSecurity(new InstanceTls(List.of(ca, certificate, key)), null);
  }

  /**
   * Sets the DNS name or SPIFFE id that {@link #withTls} expects of instances while their service has no identity. The
   * default is {@code SERVICE.NAMESPACE}.
   */
  public CallerOptions withServerName(String name) {
    if (!name.matches("spiffe://\\S+|(?i)" + LABEL + "(\\." + LABEL + ")*")) {
      throw new IllegalArgumentException("the server name \"" + name + "\" is neither a DNS name nor a SPIFFE id");
    }
    return new CallerOptions(settings.zone(), settings.tls(), settings.credentials(), name, settings.isIdempotent());
  }

  /** Uses these credentials for all instances, whatever their protocols. This replaces {@link #withTls}. */
  public CallerOptions withCredentials(ChannelCredentials credentials) {
    return withSecurity(null, Objects.requireNonNull(credentials));
  }

  /**
   * Declares that calls are safe to repeat. If a call with a single request fails with {@code UNAVAILABLE} before its
   * response has begun, the channel retries it within the policy's retry budget.
   */
  public CallerOptions withIdempotentCalls() {
    return new CallerOptions(settings.zone(), settings.tls(), settings.credentials(), settings.serverName(), true);
  }

  private CallerOptions withSecurity(InstanceTls tls, ChannelCredentials credentials) {
    return new CallerOptions(settings.zone(), tls, credentials, settings.serverName(), settings.isIdempotent());
  }
}
