package quorate.client.internal.routing;

import io.grpc.ChannelCredentials;

/** The contents of {@code CallerOptions}. At most one of {@code tls} and {@code credentials} is set. */
public record CallerSettings(
    String zone, InstanceTls tls, ChannelCredentials credentials, String serverName, boolean isIdempotent) {}
