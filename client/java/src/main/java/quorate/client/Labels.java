package quorate.client;

import java.io.IOException;
import java.nio.ByteBuffer;
import java.nio.CharBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.Objects;

/** Builds and checks the label by which operators know a client. */
final class Labels {
  private static final int BYTES_MAX = 256;

  private Labels() {}

  static String checked(String label) {
    if (!cut(label).equals(label)) {
      throw new IllegalArgumentException("the label must be at most " + BYTES_MAX + " bytes of UTF-8");
    }
    return label;
  }

  static String ofProcess() {
    String program = program(System.getProperty("sun.java.command", "java"), System.getProperty("java.class.path", ""));
    return cut(program + "@" + host() + ":" + ProcessHandle.current().pid());
  }

  /** Returns the main class or the jar's name, but none of the arguments, which may be secret. */
  static String program(String command, String classPath) {
    // With -jar, the class path is the jar's path, which may contain spaces.
    boolean isJar = !classPath.isEmpty() && (command + " ").startsWith(classPath + " ");
    return (isJar ? classPath : command.split(" ", 2)[0]).replaceFirst(".*[/\\\\]", "");
  }

  static String cut(String label) {
    var characters = CharBuffer.wrap(label);
    // The encoder stops before the first character that does not fit.
    StandardCharsets.UTF_8.newEncoder().encode(characters, ByteBuffer.allocate(BYTES_MAX), true);
    return label.substring(0, characters.position());
  }

  /** Avoids InetAddress.getLocalHost, which can wait many seconds for DNS. */
  private static String host() {
    try {
      return Files.readString(Path.of("/proc/sys/kernel/hostname")).strip();
    } catch (IOException notLinux) {
      return Objects.requireNonNullElse(System.getenv("COMPUTERNAME"), System.getenv().getOrDefault("HOSTNAME", ""));
    }
  }
}
