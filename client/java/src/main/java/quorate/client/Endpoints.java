package quorate.client;

import java.util.ArrayList;
import java.util.HashSet;
import java.util.List;
import java.util.regex.Pattern;
import quorate.client.internal.nodes.Chroot;

/** A parsed connection string, such as {@code a:7400,b:7400/staging}. */
record Endpoints(List<String> addresses, Chroot chroot, boolean requiresTls) {
  private static final Pattern ENDPOINT =
      Pattern.compile("(?<scheme>https?://)?(?<host>[\\w.-]+|\\[[\\w:.]+])(:(?<port>\\d{1,5}))?(?<chroot>/.*)?");

  static Endpoints parse(String text) {
    var addresses = new ArrayList<String>();
    var chroots = new HashSet<Chroot>();
    boolean requiresTls = false;
    for (String endpoint : text.split(",", -1)) {
      var parts = ENDPOINT.matcher(endpoint.strip());
      if (!parts.matches()) {
        throw new IllegalArgumentException("the endpoint \"" + endpoint + "\" is not HOST:PORT[/CHROOT]");
      }
      int port = parts.group("port") == null ? 7400 : Integer.parseInt(parts.group("port"));
      if (port < 1 || port > 65535) {
        throw new IllegalArgumentException("the port of \"" + endpoint + "\" is not between 1 and 65535");
      }
      addresses.add(parts.group("host") + ":" + port);
      requiresTls |= "https://".equals(parts.group("scheme"));
      if (parts.group("chroot") != null) {
        chroots.add(new Chroot(parts.group("chroot")));
      }
    }
    if (chroots.size() > 1) {
      throw new IllegalArgumentException("\"" + text + "\" has different chroots; give one, after the last endpoint");
    }
    return new Endpoints(addresses, chroots.stream().findAny().orElse(new Chroot("/")), requiresTls);
  }
}
