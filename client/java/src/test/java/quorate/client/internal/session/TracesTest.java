package quorate.client.internal.session;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertTrue;

import com.google.protobuf.ByteString;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Random;
import java.util.stream.IntStream;
import java.util.stream.Stream;
import org.junit.jupiter.api.DynamicTest;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.TestFactory;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.Claim;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Connect;
import quorate.client.v1.ErrorKind;
import quorate.client.v1.Get;
import quorate.client.v1.LockClaim;
import quorate.client.v1.Notice;
import quorate.client.v1.Request;
import quorate.client.v1.ServerFrame;
import quorate.client.v1.SetData;

/** Runs the scripts in client/traces, as the Go library does. Their README describes the steps. */
class TracesTest {
  private static final QuorateException REASON = new QuorateException(Kind.UNAVAILABLE, "scripted");
  private static final long MILLI = 1_000_000;

  @TestFactory
  Stream<DynamicTest> theStateMachineFollowsTheTraces() throws IOException {
    try (var files = Files.list(Path.of("../traces"))) {
      var traces = files.filter(file -> file.toString().endsWith(".txt")).sorted().toList();
      assertFalse(traces.isEmpty());
      return traces.stream().map(trace -> DynamicTest.dynamicTest(trace.toString(), () -> new Player().play(trace)));
    }
  }

  @Test
  void aLateHeartbeatStartsTheTimers() {
    var player = new Player();
    player.run("connected 1 0", "claim lock", "frame", "notice lock held 7");
    assertEquals(2500 * MILLI, player.state.nextDeadline());
    player.run("at 2500", "frame");
    assertEquals(2900 * MILLI, player.state.checkAt());
    player.state.detach(new QuorateException(Kind.AUTH_FAILED, "revoked"));
    assertTrue(player.state.renewableLease().isEmpty());
    assertEquals(9750 * MILLI, player.state.nextDeadline());
  }

  @Test
  void aGrantWaitsUntilTheSessionIsValidAgain() {
    var player = new Player();
    player.run("connected 1 0", "claim lock", "frame", "at 9750", "notice lock held 7");
    assertEquals("pending", player.step("outcome lock"));
    player.run("frame", "acknowledge");
    assertEquals("held", player.step("outcome lock"));
  }

  @Test
  void aReleasePassesFullWindows() {
    var player = new Player();
    player.run("connected 1 0", "claim lock", "frame", "notice lock held 7");
    IntStream.range(0, 2000).forEach(index -> player.run("write w" + index, "claim c" + index));
    player.run("frame", "release lock");
    assertEquals("lock,token=7,release", player.step("frame"));
  }

  @Test
  void largeWritesGetFramesOfTheirOwn() {
    var player = new Player();
    player.run("connected 1 0");
    var set = SetData.newBuilder().setPath("/large").setData(ByteString.copyFrom(new byte[1 << 20]));
    player.state.pipeline.add(new Operation(Request.newBuilder().setSetData(set)));
    player.state.pipeline.add(new Operation(Request.newBuilder().setSetData(set)));
    assertEquals(1, player.state.nextFrame(0).getRequestsCount());
  }

  @Test
  void aLateReplyMakesAHeartbeatDue() {
    var player = new Player();
    player.run("connected 1 0", "write a", "frame", "at 400");
    player.state.onChecked(player.state.checkAt());
    assertEquals("heartbeat", player.step("frame"));
  }

  private static final class Player {
    final SessionState state = new SessionState(Duration.ofSeconds(10), new Random(0), () -> {}, error -> {});
    private final Map<String, Operation> operations = new HashMap<>();
    private final Map<String, ClaimTable.Entry> claims = new HashMap<>();
    private final Map<String, Request> sent = new HashMap<>();
    private final Map<String, String> outcomes = new HashMap<>();
    private long heartbeat;
    private long now;

    void play(Path trace) throws IOException {
      for (String line : Files.readAllLines(trace)) {
        if (!line.isBlank() && !line.startsWith("#")) {
          String[] parts = line.split(" -> ");
          assertEquals(parts.length > 1 ? parts[1] : "", step(parts[0]), trace + ": " + line);
        }
      }
    }

    void run(String... steps) {
      List.of(steps).forEach(this::step);
    }

    String step(String line) {
      String[] words = line.split(" ");
      return switch (words[0]) {
        case "connect" -> connect();
        case "frame" -> frames();
        case "outcome" -> outcomes.getOrDefault(words[1], "pending");
        case "valid-until" -> Long.toString(state.remaining(0) / MILLI);
        default -> {
          act(words);
          yield "";
        }
      };
    }

    private void act(String[] words) {
      switch (words[0]) {
        case "at" -> now = Long.parseLong(words[1]) * MILLI;
        case "write" -> submit(words[1], Request.newBuilder().setSetData(SetData.newBuilder().setPath(words[1])));
        case "read" -> submit(words[1], Request.newBuilder().setGet(Get.newBuilder().setPath(words[1])));
        case "claim" -> state.claims.add(claims.computeIfAbsent(words[1], Contender::new));
        case "abandon" -> operations.get(words[1]).giveUp(REASON);
        case "release" -> state.claims.end(claims.get(words[1]), Claim.Intent.INTENT_RELEASE);
        case "extended" -> state.onRenewed(now, now);
        case "detach" -> state.detach(REASON);
        case "expire" -> state.expire(REASON);
        default -> receive(words);
      }
      state.advance(now, null);
    }

    private void receive(String[] words) {
      var frame = ServerFrame.newBuilder();
      switch (words[0]) {
        case "connected" -> frame.getConnectedBuilder()
            .setSessionId(Long.parseLong(words[1])).setLastAppliedWrite(Long.parseLong(words[2]))
            .setTimeoutMs(words.length > 3 ? Integer.parseInt(words[3]) : 10_000);
        case "read-only" -> frame.getConnectedBuilder().getReadOnlyBuilder().setKind(ErrorKind.ERROR_KIND_OVERLOADED);
        case "acknowledge" -> frame.addMessagesBuilder().getHeartbeatBuilder().setSequence(heartbeat);
        case "reply" -> frame.addMessagesBuilder().getReplyBuilder()
            .setXid(sent.get(words[1]).getXid()).setWriteNumber(sent.get(words[1]).getWriteNumber());
        case "notice", "deny" -> frame.addNoticesBuilder().setXid(sent.get(words[1]).getXid()).setPath(words[1])
            .setState(Notice.State.valueOf("STATE_" + words[2].toUpperCase(Locale.ROOT)))
            .setToken(Long.parseLong(words[3]));
        default -> throw new IllegalArgumentException("unknown step: " + words[0]);
      }
      if (words[0].equals("deny")) {
        frame.getNoticesBuilder(0).getErrorBuilder().setKind(ErrorKind.ERROR_KIND_NO_AUTH);
      }
      if (frame.hasConnected()) {
        state.connect(now);
      }
      state.onFrame(frame.build(), now);
    }

    private void submit(String name, Request.Builder request) {
      var operation = new Operation(request);
      operation.then(reply -> outcomes.put(name, "done"),
          error -> outcomes.put(name, error.kind() == Kind.OUTCOME_UNKNOWN ? "unknown" : "failed"));
      operations.put(name, operation);
      state.pipeline.add(operation);
    }

    private String connect() {
      ClientFrame first = state.connect(now);
      Connect connect = first.getConnect();
      String session = connect.hasResume() ? "resume=" + connect.getResume().getSessionId() : "new";
      return session + " ack=" + first.getAcknowledged();
    }

    private String frames() {
      var words = new ArrayList<String>();
      for (ClientFrame frame = state.nextFrame(now); frame != null; frame = state.nextFrame(now)) {
        if (frame.hasHeartbeat()) {
          heartbeat = frame.getHeartbeat().getSequence();
          words.add("heartbeat");
        }
        frame.getRequestsList().forEach(request -> words.add(describe(request)));
      }
      return words.isEmpty() ? "none" : String.join(" ", words);
    }

    private String describe(Request request) {
      Claim claim = request.getClaim();
      String name = request.getSetData().getPath() + request.getGet().getPath() + claim.getLock().getPath();
      sent.put(name, request);
      return name + (request.hasSetData() ? "=" + request.getWriteNumber() : "")
          + (claim.getResent() ? ",resent" : "")
          + (claim.getToken() != 0 ? ",token=" + claim.getToken() : "")
          + (claim.getDenied() ? ",denied" : "")
          + (claim.getIntent() == Claim.Intent.INTENT_RELEASE ? ",release" : "");
    }

    private final class Contender extends ClaimTable.Entry {
      private final String name;

      Contender(String name) {
        this.name = name;
      }

      @Override
      protected Claim.Builder subject() {
        return Claim.newBuilder().setLock(LockClaim.newBuilder().setPath(name));
      }

      @Override
      protected void onNotice(Notice notice) {
        outcomes.put(name, notice.getState().name().substring("STATE_".length()).toLowerCase(Locale.ROOT));
      }

      @Override
      protected void onLapsed() {}

      @Override
      protected void onExpired() {
        outcomes.put(name, "lost");
      }
    }
  }
}
