package quorate.client;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.time.Duration;
import java.util.List;
import org.junit.jupiter.api.Test;
import quorate.client.internal.nodes.Chroot;

class SettingsTest {
  @Test
  void aSuffixIsTheChrootOfAllEndpoints() {
    var expected = new Endpoints(List.of("a:1", "[::1]:2", "c:7400"), new Chroot("/x/y"), false);
    assertEquals(expected, Endpoints.parse("a:1, [::1]:2,c/x/y"));
    assertEquals(new Endpoints(List.of("a:1"), new Chroot("/"), true), Endpoints.parse("https://a:1/"));
  }

  @Test
  void theDefaultLabelHasNoArgumentsAndFitsItsLimit() {
    assertEquals("example.Main", Labels.program("example.Main --password secret", "lib/a.jar"));
    assertEquals("shop.jar", Labels.program("/my apps/shop.jar /secret", "/my apps/shop.jar"));
    assertEquals("a" + "\u00e9".repeat(127), Labels.cut("a" + "\u00e9".repeat(128)));
  }

  @Test
  void malformedAndAmbiguousSettingsAreRejected() {
    for (String text : List.of("", "a:1,", "/x", "a:0", "a:b", "a:1/x,b:1/y", "a:1/x/", "a:1//x", "a:1/x/..")) {
      assertThrows(IllegalArgumentException.class, () -> Quorate.builder(text), text);
    }
    var builder = Quorate.builder("a:1/x");
    assertThrows(IllegalArgumentException.class, () -> builder.chroot("/y"));
    assertThrows(IllegalArgumentException.class, () -> builder.timeout(Duration.ofMinutes(5)));
    assertThrows(IllegalArgumentException.class, () -> builder.label("\u00e9".repeat(129)));
    assertThrows(IllegalArgumentException.class, () -> builder.ttl(Duration.ZERO));
    assertThrows(IllegalArgumentException.class, () -> builder.auth("not-a-token"));
    var error = assertThrows(IllegalArgumentException.class, () -> builder.auth("ann:secret"));
    assertFalse(error.getMessage().contains("secret"));
  }
}
