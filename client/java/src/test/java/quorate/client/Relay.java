package quorate.client;

import java.io.IOException;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.net.URI;
import java.time.Duration;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CompletableFuture;
import quorate.client.internal.concurrent.Threads;
import quorate.client.internal.concurrent.Waits;

/** A TCP proxy in front of a member, which can hold back responses and cut connections. */
final class Relay implements AutoCloseable {
  private final ServerSocket listener = new ServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
  private final List<Socket> sockets = new ArrayList<>();
  private volatile CompletableFuture<Void> responses = CompletableFuture.completedFuture(null);
  private final Duration startDelay;
  private volatile String member;
  private boolean isCut;

  Relay(String member) throws IOException {
    this(member, Duration.ZERO);
  }

  /** Holds back the responses of each new connection for {@code startDelay}. */
  Relay(String member, Duration startDelay) throws IOException {
    this.member = member;
    this.startDelay = startDelay;
    Threads.BLOCKING.execute(() -> {
      try {
        while (true) {
          connect(listener.accept(), URI.create("//" + this.member));
        }
      } catch (IOException closed) {
        // The test is over.
      }
    });
  }

  String endpoint() {
    return "127.0.0.1:" + listener.getLocalPort();
  }

  void holdResponses() {
    responses = new CompletableFuture<>();
  }

  synchronized void cut() throws IOException {
    isCut = true;
    for (Socket socket : sockets) {
      socket.close();
    }
  }

  synchronized void heal() {
    isCut = false;
    responses.complete(null);
  }

  void redirect(String member) throws IOException {
    this.member = member;
    cut();
    heal();
  }

  @Override
  public void close() throws IOException {
    listener.close();
    cut();
  }

  private synchronized void connect(Socket client, URI address) throws IOException {
    if (isCut) {
      client.close();
      return;
    }
    var member = new Socket(address.getHost(), address.getPort());
    sockets.addAll(List.of(client, member));
    Threads.BLOCKING.execute(() -> copy(client, member, () -> {}));
    Waits.schedule(startDelay, () -> Threads.BLOCKING.execute(() -> copy(member, client, () -> responses.join())));
  }

  private static void copy(Socket from, Socket to, Runnable gate) {
    try (from; to) {
      to.setTcpNoDelay(true);
      byte[] buffer = new byte[65536];
      for (int length; (length = from.getInputStream().read(buffer)) > 0; ) {
        gate.run();
        to.getOutputStream().write(buffer, 0, length);
      }
    } catch (IOException closed) {
      // Both sockets are closed now, which is how the peers learn of it.
    }
  }
}
