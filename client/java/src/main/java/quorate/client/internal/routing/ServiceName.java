package quorate.client.internal.routing;

/** A service's namespace and its name in it. */
public record ServiceName(String namespace, String service) {
  public ServiceName {
    namespace = namespace.isEmpty() ? "default" : namespace;
  }

  /** Parses {@code NAMESPACE/SERVICE} or {@code SERVICE}. The cluster validates both parts. */
  public static ServiceName parse(String name, String defaultNamespace) {
    int slash = name.indexOf('/');
    return new ServiceName(slash < 0 ? defaultNamespace : name.substring(0, slash), name.substring(slash + 1));
  }

  /** Returns the authority of calls, and the name that certificates have by default. */
  String host() {
    return service + "." + namespace;
  }

  public String shardPath(int shard) {
    return "/quorate/registry/" + this + "/shards/" + shard;
  }

  @Override
  public String toString() {
    return namespace + "/" + service;
  }
}
