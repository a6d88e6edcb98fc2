package example;

import java.io.IOException;
import java.util.List;
import quorate.client.Quorate;

/** A sharded gRPC service of counters, and its client. Instances in Rust and Go can serve the same counters. */
public final class Main {
  private Main() {}

  public static void main(String[] arguments) throws IOException {
    if (arguments.length == 3 && arguments[0].equals("serve")) {
      serve(arguments[1], arguments[2]);
    } else if (arguments.length >= 3 && arguments[0].equals("increment")) {
      increment(arguments[1], List.of(arguments).subList(2, arguments.length));
    } else {
      System.err.println("expected `serve ENDPOINTS ID` or `increment ENDPOINTS KEY...`");
      System.exit(2);
    }
  }

  private static void serve(String endpoints, String id) throws IOException {
    try (var client = Quorate.builder(endpoints).connect(); var instance = new CounterInstance(client, id)) {
      // SIGTERM and Ctrl-C run this hook.
      Runtime.getRuntime().addShutdownHook(new Thread(instance::close));
      instance.awaitEnd();
    }
  }

  private static void increment(String endpoints, List<String> keys) {
    try (var client = Quorate.builder(endpoints).connect(); var counters = new CounterClient(client)) {
      keys.forEach(key -> System.out.println(key + " " + counters.increment(key)));
    }
  }
}
