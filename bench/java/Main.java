import java.util.ArrayList;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.Callable;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.concurrent.atomic.LongAdder;
import java.util.function.Function;
import java.util.function.Predicate;
import java.util.stream.IntStream;

/**
 * The benchmark's client for the Java library and Curator. ../runner/client.py describes its first commands. `open
 * COUNT` starts a client for each contender of `repeat permit`, and of `drain QUEUE CONTENDERS ITEMS`, which consumes
 * the items of `fill QUEUE ITEMS`. The commands for holders are those of ../go/holders.go.
 */
public final class Main {
  /** Each caller has its own node. */
  private static final List<String> PATHS = IntStream.range(0, 256).mapToObj(number -> "/java-" + number).toList();
  private static final ExecutorService THREADS = Executors.newFixedThreadPool(PATHS.size());

  private interface Operation {
    void call(int caller) throws Exception;
  }

  private Main() {}

  public static void main(String[] arguments) throws Exception {
    // The pool's threads would keep the JVM running after an error.
    Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
      error.printStackTrace();
      System.exit(1);
    });
    Function<String, Target> connect = arguments[0].equals("quorate") ? QuorateTarget::new : CuratorTarget::new;
    Target target = connect.apply(arguments[1]);
    var contenders = new ArrayList<Target>();
    var holders = new ArrayList<Holder>();
    byte[] value = Target.VALUE;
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
        case "value" -> {
          value = new byte[input.nextInt()];
          System.out.println("{}");
        }
        case "repeat" -> {
          byte[] written = value;
          Operation operation = switch (input.next()) {
            case "set" -> caller -> target.set(PATHS.get(caller), written);
            case "get" -> caller -> target.get(PATHS.get(caller));
            case "permit" -> caller -> contenders.get(caller).takePermit("/semaphore");
            default -> throw new IllegalArgumentException("unknown operation");
          };
          System.out.println("{\"operations\": " + repeat(operation, input.nextInt(), input.nextLong()) + "}");
        }
        case "open" -> {
          IntStream.range(0, input.nextInt()).forEach(number -> contenders.add(connect.apply(arguments[1])));
          System.out.println("{}");
        }
        case "fill" -> {
          String queue = input.next();
          var left = new AtomicInteger(input.nextInt());
          inParallel(PATHS.size(), caller -> {
            while (left.getAndDecrement() > 0) {
              target.put(queue);
            }
          });
          System.out.println("{}");
        }
        case "drain" -> {
          String queue = input.next();
          int callers = input.nextInt();
          int items = input.nextInt();
          var left = new CountDownLatch(items);
          inParallel(callers, caller -> contenders.get(caller).consume(queue, left));
          System.out.println("{\"operations\": " + (items - left.getCount()) + "}");
        }
        case "holders" -> {
          IntStream.range(0, input.nextInt()).forEach(number -> holders.add(new Holder(arguments[1], number)));
          System.out.println("{}");
        }
        case "await-holders" -> {
          long deadline = System.nanoTime() + input.nextLong() * 1_000_000;
          System.out.println("{\"missing\": " + count(holders, holder -> !holder.worksBy(deadline)) + "}");
        }
        case "count-holders" -> System.out.println("{\"expired\": " + count(holders, Holder::hasExpired) + "}");
        default -> throw new IllegalArgumentException("unknown command: " + command);
      }
    }
    System.exit(0);
  }

  /** Repeats an operation in each caller, and returns the number of operations. */
  private static long repeat(Operation operation, int callers, long milliseconds) throws Exception {
    long deadline = System.nanoTime() + milliseconds * 1_000_000;
    var total = new LongAdder();
    inParallel(callers, caller -> {
      for (; System.nanoTime() < deadline; total.increment()) {
        operation.call(caller);
      }
    });
    return total.sum();
  }

  /** Counts the holders for which a test holds. */
  private static long count(List<Holder> holders, Predicate<Holder> test) throws Exception {
    var total = new LongAdder();
    inParallel(holders.size(), number -> total.add(test.test(holders.get(number)) ? 1 : 0));
    return total.sum();
  }

  /** Gives each caller a thread, as far as the pool has them. */
  private static void inParallel(int callers, Operation operation) throws Exception {
    var calls = IntStream.range(0, callers).<Callable<Void>>mapToObj(caller -> () -> {
      operation.call(caller);
      return null;
    });
    for (var call : THREADS.invokeAll(calls.toList())) {
      call.get();
    }
  }
}
