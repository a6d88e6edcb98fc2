import java.util.concurrent.CountDownLatch;

/** One client of a system. */
interface Target {
  byte[] VALUE = new byte[100];
  int PERMITS = 2;

  void create(String path) throws Exception;

  void set(String path, byte[] value) throws Exception;

  void get(String path) throws Exception;

  /** Acquires a permit of a semaphore, and releases it. */
  void takePermit(String path) throws Exception;

  void put(String queue) throws Exception;

  /** Receives and acknowledges items, and counts each down, until none is left. */
  void consume(String queue, CountDownLatch left) throws Exception;
}
