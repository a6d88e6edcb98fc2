import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.Semaphore;
import java.util.stream.IntStream;

/** Puts load on Quorate or ZooKeeper. ../worker.py describes the protocol. */
public final class Worker {
  private static final List<String> PATHS = IntStream.range(0, 256).mapToObj(number -> "/java-" + number).toList();
  private static final ExecutorService THREADS = Executors.newFixedThreadPool(PATHS.size());

  private interface Blocking {
    void call(String path) throws Exception;
  }

  private interface Asynchronous {
    CompletionStage<?> call(String path) throws Exception;
  }

  private Worker() {}

  public static void main(String[] arguments) throws Exception {
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> fail(error));
    Target target = connect(arguments);
    var idle = new ArrayList<Target>();
    var input = new Scanner(System.in);
    while (input.hasNext()) {
      String name = input.next();
      int callers = input.nextInt();
      long amount = input.nextLong();
      long deadline = System.nanoTime() + amount * 1_000_000;
      long count = switch (name) {
        case "set" -> repeat(target::set, callers, deadline);
        case "get" -> repeat(target::get, callers, deadline);
        case "lock" -> repeat(target::lock, callers, deadline);
        case "set-async" -> pipeline(target::setAsync, callers, deadline);
        case "get-async" -> pipeline(target::getAsync, callers, deadline);
        case "create" -> {
          for (String path : PATHS) {
            target.create(path);
          }
          yield PATHS.size();
        }
        case "register", "hold" -> {
          for (int number = 0; number < callers; number++) {
            Target client = connect(arguments);
            Blocking acquire = name.equals("hold") ? id -> client.hold("/" + id) : client::register;
            for (int item = 0; item < amount; item++) {
              acquire.call(name + "-java-" + number + "-" + item);
            }
            idle.add(client);
          }
          yield idle.size();
        }
        default -> throw new IllegalArgumentException("unknown operation: " + name);
      };
      System.out.println(count);
    }
    System.exit(0);
  }

  private static Target connect(String[] arguments) {
    return arguments[0].equals("quorate") ? new QuorateTarget(arguments[1]) : new CuratorTarget(arguments[1]);
  }

  /** Gives each caller a thread. */
  private static long repeat(Blocking operation, int callers, long deadline) throws Exception {
    var loops = new ArrayList<Callable<Long>>();
    for (String path : PATHS.subList(0, callers)) {
      loops.add(() -> {
        long count = 0;
        for (; System.nanoTime() < deadline; count++) {
          operation.call(path);
        }
        return count;
      });
    }
    long total = 0;
    for (var loop : THREADS.invokeAll(loops)) {
      total += loop.get();
    }
    return total;
  }

  /** Keeps a number of calls in flight from one thread. */
  private static long pipeline(Asynchronous operation, int inFlight, long deadline) throws Exception {
    var permits = new Semaphore(inFlight);
    int count = 0;
    for (; System.nanoTime() < deadline; count++) {
      permits.acquire();
      operation.call(PATHS.get(count % inFlight)).whenComplete((result, error) -> {
        if (error != null) {
          fail(error);
        }
        permits.release();
      });
    }
    permits.acquire(inFlight);
    return count;
  }

  private static void fail(Throwable error) {
    error.printStackTrace();
    System.exit(1);
  }
}
