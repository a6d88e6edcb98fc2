package quorate.client.internal.routing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.TestFactory;
import quorate.client.internal.routing.InFlight.Outcome;
import quorate.client.v1.Balancing;
import quorate.client.v1.Policy;
import quorate.client.v1.RoutingPlan;
import quorate.client.v1.RoutingRule;
import quorate.client.v1.WatchRoutingResponse;

/** Runs the scripts in client/balancing, as the Go and Rust libraries do. Their README describes the steps. */
class ScriptsTest {
  private static final Map<String, Outcome> OUTCOMES =
      Map.of("ok", Outcome.SUCCEEDED, "failed", Outcome.FAILED, "none", Outcome.NONE);

  @TestFactory
  Stream<DynamicTest> theSharedScriptsPass() throws IOException {
    try (var files = Files.walk(Path.of("../balancing"))) {
      var scripts = files.filter(file -> file.toString().endsWith(".txt")).sorted().toList();
      assertFalse(scripts.isEmpty());
      return scripts.stream().map(script -> DynamicTest.dynamicTest(script.toString(), () -> play(script)));
    }
  }

  private static void play(Path script) throws IOException {
    String[] parts = Files.readString(script).split("\nopen\n");
    var player = new Player(routesOf(parts[0]), !script.getParent().endsWith("picks"));
    try {
      parts[1].lines().filter(line -> !line.startsWith("#")).forEach(line -> player.play(line, script + ": " + line));
    } finally {
      player.router.endEjections();
    }
  }

  private static Routes routesOf(String setup) {
    var table = WatchRoutingResponse.newBuilder();
    var policy = Policy.newBuilder();
    var rule = RoutingRule.newBuilder();
    for (String line : setup.split("\n")) {
      String[] words = line.split(" ");
      switch (words[0]) {
        case "balancing" ->
            policy.setBalancing(Balancing.valueOf("BALANCING_" + words[1].replace('-', '_').toUpperCase(Locale.ROOT)));
        case "breaker" -> policy.getCircuitBreakerBuilder().setRequests(number(words[1])).setPending(number(words[2]));
        case "instance" -> {
          var target = table.addPutBuilder().setId(words[1]).setRelease(words[2]).setGroup(1 + number(words[3]));
          target.setWeight(1);
          Stream.of(words).skip(4).forEach(load -> target.setLoad(number(load)));
        }
        case "tier" -> {
          var tier = rule.addTiersBuilder().addGroups(1 + number(words[1]));
          for (String[] part : Stream.of(words).skip(2).map(word -> word.split("=")).toList()) {
            var pool = tier.addPoolsBuilder().setWeight(1);
            if (part.length == 2) {
              pool.setRelease(part[0]).setWeight(number(part[1]));
            }
          }
        }
        // A caller sees the split only in the tiers.
        default -> assertEquals("split", words[0]);
      }
    }
    return Routes.EMPTY.withRouting(table.setPlan(RoutingPlan.newBuilder().setPolicy(policy).addRules(rule)).build());
  }

  private static int number(String word) {
    return Integer.parseInt(word);
  }

  private static final class Call extends Picker.Request {
    final List<String> tried = new ArrayList<>();

    Call() {
      super(null, "/", Map.of());
    }

    @Override
    public boolean hasTried(Target target) {
      return tried.contains(target.id);
    }
  }

  private static final class Player {
    final Router router;
    private final AtomicLong now = new AtomicLong();
    private final Map<String, Call> calls = new HashMap<>();
    private final Map<String, InFlight> running = new HashMap<>();

    Player(Routes routes, boolean seesConnections) {
      router = new Router(seesConnections, now::get, () -> {});
      var settings = new CallerSettings("", null, null, null, false);
      router.update(routes, InstanceSecurity.of(routes, new ServiceName("", "web"), settings));
      router.selection().targets.values().forEach(target -> router.setState(target, Target.State.READY));
    }

    void play(String line, String place) {
      String[] sides = line.split(" -> ");
      String[] words = sides[0].split(" ");
      switch (words[0]) {
        case "wait" -> {
          now.addAndGet(TimeUnit.MILLISECONDS.toNanos(number(words[1])));
          router.tick();
        }
        case "refuse" -> router.setState(target(words[1]), Target.State.FAILED);
        case "accept" -> router.setState(target(words[1]), Target.State.READY);
        case "calls" -> Stream.generate(() -> begin(words[1])).limit(number(words[2]))
            .forEach(request -> request.finish(OUTCOMES.get(words[3])));
        case "begin" -> running.put(words[1], begin(words[2]));
        case "respond" -> running.get(words[1]).responded();
        case "end" -> running.get(words[1]).finish(OUTCOMES.get(words[2]));
        case "pick" -> assertEquals(sides[1], pick(words[1]), place);
        case "cancel" -> router.stopWaiting(calls.get(words[1]));
        case "attempts" -> Stream.generate(() -> attempts(number(words[1]))).limit(50)
            .forEach(ids -> assertEquals(sides[1], ids, place));
        case "shares" -> checkShares(sides[1].split(" "), place);
        default -> throw new AssertionError(place);
      }
    }

    private Target target(String id) {
      return router.selection().targets.get(id);
    }

    private InFlight begin(String id) {
      target(id).tryBegin(Integer.MAX_VALUE);
      return new InFlight(router, target(id), false);
    }

    private String pick(String name) {
      var choice = router.queue.reserve(router.selection(), calls.computeIfAbsent(name, unused -> new Call()));
      if (choice.verdict() == Selection.Verdict.BUSY) {
        return "waits";
      }
      running.put(name, new InFlight(router, choice.target(), false));
      return choice.target().id;
    }

    private String attempts(int count) {
      var call = new Call();
      for (int attempt = 0; attempt < count; attempt++) {
        var choice = router.queue.reserve(router.selection(), call);
        assertEquals(Selection.Verdict.RESERVED, choice.verdict());
        call.tried.add(choice.target().id);
        router.release(choice.target());
      }
      return String.join(" ", call.tried.stream().sorted().toList());
    }

    private void checkShares(String[] percentages, String place) {
      int[] counts = new int[percentages.length];
      Stream.generate(() -> attempts(1)).limit(10_000).forEach(id -> counts[id.charAt(0) - 'a']++);
      for (int index = 0; index < counts.length; index++) {
        int due = 100 * number(percentages[index]);
        assertEquals(due, counts[index], Math.min(due, 300), place);
      }
    }
  }
}
