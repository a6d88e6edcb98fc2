import quorate.client.Quorate;

/** A client of Quorate's Java library. */
final class QuorateTarget implements Target {
  private final Quorate client;

  QuorateTarget(String endpoints) {
    client = Quorate.builder(endpoints).connect();
  }

  @Override
  public void create(String path) {
    client.create(path, VALUE);
  }

  @Override
  public void set(String path) {
    client.set(path, VALUE, Quorate.ANY_VERSION);
  }

  @Override
  public void get(String path) {
    client.get(path);
  }
}
