package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.HashSet;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.regex.Pattern;
import org.junit.jupiter.api.Test;

class PackagesTest {
  private static final Map<String, Set<String>> DEPENDENCIES = Map.of(
      "concurrent", Set.of(),
      "transport", Set.of("concurrent"),
      "session", Set.of("concurrent", "transport"),
      "nodes", Set.of("concurrent", "transport", "session"),
      "routing", Set.of("concurrent", "transport"));
  /** The parts of the API that are plain data. */
  private static final Set<String> VALUES = Set.of("v1", "QuorateException", "ConnectionState", "Node", "Owner");
  private static final Path INTERNAL = Path.of("src/main/java/quorate/client/internal");

  @Test
  void internalPackagesDependOnEachOtherInOneDirection() throws IOException {
    var reference = Pattern.compile("quorate\\.client\\.(?:internal\\.)?(\\w+)");
    var seen = new HashSet<String>();
    try (var files = Files.walk(INTERNAL)) {
      for (Path file : files.filter(Files::isRegularFile).toList()) {
        String own = file.getParent().getFileName().toString();
        seen.add(own);
        reference.matcher(Files.readString(file)).results().map(match -> match.group(1)).forEach(used -> assertTrue(
            used.equals(own) || VALUES.contains(used) || DEPENDENCIES.get(own).contains(used), file + " uses " + used));
      }
    }
    assertEquals(DEPENDENCIES.keySet(), seen);
  }

  @Test
  void theStateMachineHasNoClockAndNoConnection() throws IOException {
    var impure = Pattern.compile("\\b(System|Instant|Waits|Loop|Calls|Connection|Rpc|io\\.grpc)\\b");
    var names = List.of(
        "session/SessionState", "session/Pipeline", "session/ClaimTable", "session/WatchTable", "transport/Failover");
    for (String name : names) {
      assertFalse(impure.matcher(Files.readString(INTERNAL.resolve(name + ".java"))).find(), name);
    }
  }
}
