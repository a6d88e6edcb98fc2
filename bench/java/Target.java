import java.util.concurrent.CompletionStage;

/** One client of a system. */
interface Target {
  byte[] VALUE = new byte[100];

  void create(String path) throws Exception;

  void set(String path) throws Exception;

  void get(String path) throws Exception;

  CompletionStage<?> setAsync(String path) throws Exception;

  CompletionStage<?> getAsync(String path) throws Exception;

  /** Takes a free lock, and releases it. */
  void lock(String path) throws Exception;

  /** Takes a free lock, and keeps it. */
  void hold(String path) throws Exception;

  void register(String id) throws Exception;
}
