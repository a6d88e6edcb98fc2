package quorate.client.internal.transport;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;

/** Runs the scripts in client/traces/failover, as the Go library does. The README above them describes the steps. */
class FailoverTest {
  private static final long MILLI = 1_000_000;

  @TestFactory
  Stream<DynamicTest> theFailoverFollowsTheTraces() throws IOException {
    try (var files = Files.list(Path.of("../traces/failover"))) {
      var traces = files.sorted().toList();
      assertFalse(traces.isEmpty());
      return traces.stream().map(trace -> DynamicTest.dynamicTest(trace.toString(), () -> new Player().play(trace)));
    }
  }

  private static final class Player {
    private Failover failover;
    private long now;

    void play(Path trace) throws IOException {
      for (String line : Files.readAllLines(trace)) {
        if (!line.isBlank() && !line.startsWith("#")) {
          String[] parts = line.split(" -> ");
          assertEquals(parts.length > 1 ? parts[1] : "", step(parts[0].split(" ")), trace + ": " + line);
        }
      }
    }

    private String step(String[] words) {
      int number = words.length > 1 ? Integer.parseInt(words[1]) : 0;
      return switch (words[0]) {
        case "probe" -> describe(failover.takeProbe(now));
        case "succeeded" -> failover.onProbeSucceeded(number, now) ? "move" : "stay";
        case "probe-at" -> describe(failover.probeAt());
        case "unresponsive-at" -> describe(failover.unresponsiveAt());
        default -> {
          act(words, number);
          yield "";
        }
      };
    }

    private void act(String[] words, int number) {
      switch (words[0]) {
        case "members" -> {
          failover = new Failover(number, limit -> limit);
          failover.setTimers(Duration.ofMillis(words.length > 2 ? Long.parseLong(words[2]) : 10_000), 2500 * MILLI);
        }
        case "at" -> now = number * MILLI;
        case "sent" -> failover.onSent(now);
        case "acknowledged" -> failover.onAcknowledged(now);
        case "opening" -> failover.onOpening();
        case "progress" -> failover.onProgress(now);
        case "ended" -> failover.onEnded(now, false);
        case "failed", "rejected" -> failover.onProbeFailed(number, now, words[0].equals("rejected"));
        default -> throw new IllegalArgumentException("an unknown step: " + words[0]);
      }
    }

    private static String describe(Failover.Probe probe) {
      return probe == null ? "none" : probe.member() + (probe.mayWait() ? ",wait" : "");
    }

    private static String describe(long time) {
      return time == Failover.NEVER ? "never" : Long.toString(time / MILLI);
    }
  }
}
