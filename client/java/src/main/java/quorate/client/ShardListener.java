package quorate.client;

/** Loads and unloads the state of shards. Calls for different shards run in parallel, but never those for one shard. */
public interface ShardListener {
  /**
   * Prepares to serve a shard. Returning confirms it, so that the instance gets further shards. After an exception, the
   * instance keeps the shard without serving it, and tries again. A bad shard thus does not travel to other instances.
   */
  default void load(Shard shard) throws Exception {}

  /**
   * Stops serving a loaded shard. Returning releases it. If the shard is still {@linkplain Holding#isValid valid},
   * finish its requests and save its state within 10 s. Otherwise it is lost: discard its state. A call that takes
   * longer loses this shard, and no other.
   */
  default void unload(Shard shard) throws Exception {}
}
