package quorate.client.internal.routing;

import java.util.ArrayList;
import java.util.stream.IntStream;
import org.junit.jupiter.api.Test;
import quorate.client.CostBenchmark;

/** Prints CPU times. Like {@link CostBenchmark}, it runs only on request. */
class MaglevBenchmark {
  @Test
  void aMaglevTableOf2000Instances() {
    var members = new ArrayList<Placement.Member>();
    IntStream.range(0, 2000).forEach(number -> members.add(new Placement.Member("id" + number, "host:" + number, 1)));
    for (int round = 0; round < 3; round++) {
      double micros = CostBenchmark.microsEach(10, number -> Maglev.EMPTY.with(members));
      System.out.printf("cost of a table: %.0f us%n", micros);
    }
  }
}
