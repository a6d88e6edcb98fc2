package quorate.client.internal.transport;

import io.grpc.CallCredentials;
import io.grpc.Deadline;
import io.grpc.Metadata;
import java.io.IOException;
import java.lang.System.Logger.Level;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Base64;
import java.util.concurrent.Executor;
import quorate.client.internal.concurrent.Log;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/** Sends a token or a password with each call. A file is read again regularly, so that a renewal applies. */
public final class Login extends CallCredentials {
  private static final Metadata.Key<String> HEADER = Metadata.Key.of("authorization", Metadata.ASCII_STRING_MARSHALLER);
  private static final Duration READ_INTERVAL = Duration.ofMillis(200);
  /** Matches Quorate's tokens and JWTs. */
  private static final String TOKEN_SYNTAX = "qt_\\p{Graph}+|[\\w=-]+(\\.[\\w=-]+){2}";

  private final Path file;
  private volatile Deadline nextRead = Waits.after(Duration.ZERO);
  private volatile String header;

  public Login(String credential) {
    file = null;
    header = headerFor(credential);
  }

  public Login(Path file) throws IOException {
    // A pipe can be read only once.
    this.file = Files.isRegularFile(file) ? file : null;
    header = headerFor(Files.readString(file));
  }

  @Override
  public void applyRequestMetadata(RequestInfo request, Executor executor, MetadataApplier applier) {
    var headers = new Metadata();
    headers.put(HEADER, header);
    applier.apply(headers);
  }

  String header() {
    return header;
  }

  /** Reads the file unless it was just read, and then runs {@code onRead}. A disk can stall, so this does not wait. */
  void refresh(Runnable onRead) {
    if (file != null && nextRead.isExpired()) {
      nextRead = Waits.never();
      Threads.URGENT.execute(() -> {
        read();
        onRead.run();
      });
    }
  }

  public void read() {
    try {
      if (file != null) {
        header = headerFor(Files.readString(file));
      }
    } catch (IOException | IllegalArgumentException error) {
      // The file may be missing or empty while it is rewritten.
      Log.later(Level.DEBUG, "keeping the previous credential", error);
    }
    nextRead = Waits.after(READ_INTERVAL);
  }

  private static String headerFor(String credential) {
    // Editors add a byte order mark and a line break. A password may end with a space.
    String text = credential.replaceAll("^[\\uFEFF\\s]+|[\\r\\n]+$", "");
    if (text.startsWith("user:")) {
      byte[] secret = text.substring("user:".length()).getBytes(StandardCharsets.UTF_8);
      return "Password " + Base64.getEncoder().encodeToString(secret);
    }
    String token = text.replaceFirst("^token:", "").strip();
    // Members may take any other text for a proxy's token, and serve the client as an anonymous one.
    if (!token.matches(TOKEN_SYNTAX)) {
      throw new IllegalArgumentException("the credential is not a token of Quorate, a JWT or user:NAME:PASSWORD");
    }
    return "Bearer " + token;
  }
}
