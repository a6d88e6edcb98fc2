import java.util.List;
import quorate.client.Quorate;
import quorate.client.QuorateException;
import quorate.client.v1.Instance;

/** A client with a registration, a lock and three watches, as ../go/holders.go has them. */
final class Holder {
  private final Quorate client;
  private final String service;
  private final String id;
  private final long firstSession;

  Holder(String endpoints, int number) {
    client = Quorate.builder(endpoints).connect();
    service = "holders-" + number / 10;
    id = "holder-" + number;
    client.register(service, Instance.newBuilder().setId(id).setAddress("127.0.0.1").putPorts("main", 8080).build());
    client.lock("/locks/" + number);
    List.of("/a", "/b", "/c").forEach(path -> client.watch(path, 0, event -> {}));
    firstSession = session();
  }

  /** Repeats a read until it succeeds, and returns false if the deadline passes first. */
  boolean worksBy(long deadlineNanos) {
    while (System.nanoTime() < deadlineNanos) {
      try {
        client.get("/");
        return true;
      } catch (QuorateException error) {
        // The call has waited for its whole timeout.
      }
    }
    return false;
  }

  boolean hasExpired() {
    return session() != firstSession;
  }

  private long session() {
    var own = client.instances(service).stream().filter(instance -> instance.getId().equals(id));
    return own.mapToLong(Instance::getSessionId).findAny().orElse(0);
  }
}
