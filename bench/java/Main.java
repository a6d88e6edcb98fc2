import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.stream.IntStream;

/** The benchmark's client for the Java library and Curator. ../runner/client.py describes its commands. */
public final class Main {
  /** Each caller has its own node. */
  private static final List<String> PATHS = IntStream.range(0, 256).mapToObj(number -> "/java-" + number).toList();
  private static final ExecutorService THREADS = Executors.newFixedThreadPool(PATHS.size());

  private interface Operation {
    void call(String path) throws Exception;
  }

  private Main() {}

  public static void main(String[] arguments) throws Exception {
    // The pool's threads would keep the JVM running after an error.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    Target target = arguments[0].equals("quorate") ? new QuorateTarget(arguments[1]) : new CuratorTarget(arguments[1]);
    var input = new Scanner(System.in);
    while (input.hasNext()) {
      String command = input.next();
      switch (command) {
        case "populate" -> {
          for (String path : PATHS) {
            target.create(path);
          }
          System.out.println("{}");
        }
        case "repeat" -> {
          Operation operation = input.next().equals("set") ? target::set : target::get;
          System.out.println("{\"operations\": " + repeat(operation, input.nextInt(), input.nextLong()) + "}");
        }
        default -> throw new IllegalArgumentException("unknown command: " + command);
      }
    }
    System.exit(0);
  }

  /** Gives each caller a thread, and returns the number of operations. */
  private static long repeat(Operation operation, int callers, long milliseconds) throws Exception {
    long deadline = System.nanoTime() + milliseconds * 1_000_000;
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
}
