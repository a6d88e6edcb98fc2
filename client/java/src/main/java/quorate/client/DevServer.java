package quorate.client;

import io.grpc.Deadline;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Comparator;
import java.util.List;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.TimeUnit;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Waits;

/** A process of {@code quorated dev} with one member, and its temporary directory. */
final class DevServer implements AutoCloseable {
  /** The member's ports for clients, peers, HTTP and the console, relative to the first. */
  private static final List<Integer> PORT_OFFSETS = List.of(0, 1, 80, 85);
  /** Another process can take a port before the member does. */
  private static final int ATTEMPTS = 5;

  private final Path directory = Files.createTempDirectory("quorate-test");
  private final Path log = directory.resolve("log");
  private final Path output = directory.resolve("output");
  private final Thread shutdownHook = new Thread(this::cleanUp);
  private volatile Process process;
  private int port;

  DevServer(String program) throws IOException, InterruptedException {
    Runtime.getRuntime().addShutdownHook(shutdownHook);
    try {
      for (int attempt = 1; !start(program, directory.resolve("data-" + attempt)); attempt++) {
        if (attempt == ATTEMPTS || process.isAlive()) {
          throw new IOException(program + " did not start:\n" + Files.readString(log));
        }
      }
    } catch (IOException | InterruptedException | RuntimeException error) {
      close();
      throw error;
    }
  }

  String endpoint() {
    return "127.0.0.1:" + port;
  }

  @Override
  public void close() {
    cleanUp();
    Runtime.getRuntime().removeShutdownHook(shutdownHook);
  }

  private boolean start(String program, Path data) throws IOException, InterruptedException {
    // The range lies below the ports of outgoing connections.
    port = ThreadLocalRandom.current().ints(1000, 10_000, 30_000)
        .filter(first -> PORT_OFFSETS.stream().allMatch(offset -> isFree(first + offset)))
        .findFirst()
        .orElseThrow(() -> new IOException("cannot find free ports on 127.0.0.1"));
    var command = List.of(program, "dev", "--members=1", "--consul-port=0", "--port=" + port, "--data-dir=" + data);
    var builder = new ProcessBuilder(command).redirectError(log.toFile()).redirectOutput(output.toFile());
    // The developer's own settings must not reach the member.
    builder.environment().keySet().removeIf(name -> name.startsWith("QUORATE_"));
    try {
      process = builder.start();
    } catch (IOException error) {
      throw new IOException("cannot run " + program + ": put quorated on the PATH, or set QUORATED to its path", error);
    }
    Deadline deadline = Waits.after(Duration.ofMinutes(1));
    while (!deadline.isExpired() && !process.waitFor(20, TimeUnit.MILLISECONDS)) {
      // The program prints the address once it serves. A probe could reach another process that has taken the port.
      if (Files.readString(output).contains(endpoint())) {
        return true;
      }
    }
    return false;
  }

  private static boolean isFree(int port) {
    try (var socket = new ServerSocket(port, 1, InetAddress.getByName("127.0.0.1"))) {
      return socket.isBound();
    } catch (IOException taken) {
      return false;
    }
  }

  private void cleanUp() {
    if (process != null) {
      process.destroyForcibly().onExit().join();
    }
    try (var files = Files.walk(directory)) {
      for (Path file : files.sorted(Comparator.reverseOrder()).toList()) {
        Files.delete(file);
      }
    } catch (IOException error) {
      Log.LOGGER.log(Level.WARNING, "cannot delete " + directory, error);
    }
  }
}
