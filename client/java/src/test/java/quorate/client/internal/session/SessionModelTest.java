package quorate.client.internal.session;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.time.Duration;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.HashSet;
import java.util.LinkedHashSet;
import java.util.List;
import java.util.Optional;
import java.util.Queue;
import java.util.Random;
import java.util.Set;
import java.util.concurrent.CompletionException;
import java.util.stream.IntStream;
import java.util.stream.LongStream;
import org.junit.jupiter.api.Test;
import quorate.client.QuorateException;
import quorate.client.QuorateException.Kind;
import quorate.client.v1.AddWatch;
import quorate.client.v1.ClientFrame;
import quorate.client.v1.Delete;
import quorate.client.v1.ErrorKind;
import quorate.client.v1.Position;
import quorate.client.v1.Reply;
import quorate.client.v1.Request;
import quorate.client.v1.WatchEvent;

/** Drives the session's logic against a model of a member, with faults that a seed chooses. */
class SessionModelTest {
  private static final QuorateException OUTAGE = new QuorateException(Kind.UNAVAILABLE, "injected");
  private static final long TICK = Duration.ofMillis(100).toNanos();

  @Test
  void writesTakeEffectOnceAndWatchesMissNothing() {
    var outcomes = new HashSet<String>();
    for (int seed = 0; seed < 300; seed++) {
      outcomes.addAll(new Scenario(seed).run());
    }
    assertEquals(Set.of("applied", "OUTCOME_UNKNOWN", "OVERLOADED", "UNAVAILABLE"), outcomes);
  }

  private static Operation write(String path) {
    return new Operation(Request.newBuilder().setDelete(Delete.newBuilder().setPath(path)));
  }

  private static final class Recorder extends WatchTable.Entry {
    final List<String> paths = new ArrayList<>();

    Recorder() {
      super(AddWatch.newBuilder(), 0);
    }

    @Override
    protected void onEvent(WatchEvent event) {
      paths.add(event.getPath());
    }

    @Override
    protected void onRejected(QuorateException error) {
      throw error;
    }
  }

  private static final class Scenario {
    private final String name;
    private final Random random;
    private final Pipeline pipeline;
    private final WatchTable watches;
    private final List<Recorder> recorders = List.of(new Recorder(), new Recorder());
    private final List<Operation> writes = new ArrayList<>();
    private final Queue<Request> toMember = new ArrayDeque<>();
    private final Queue<Runnable> toClient = new ArrayDeque<>();
    /** The member's state: the applied writes by zxid, the session's replies by number, and the stream's watches. */
    private final List<String> log = new ArrayList<>();
    private final List<Reply> replies = new ArrayList<>();
    private final Set<Long> watchIds = new LinkedHashSet<>();
    private long now;

    Scenario(int seed) {
      name = "seed " + seed;
      random = new Random(seed);
      pipeline = new Pipeline(random, error -> {});
      watches = new WatchTable(pipeline::add);
      recorders.forEach(watches::add);
      watches.onAttached();
    }

    List<String> run() {
      IntStream.range(0, 500).forEach(index -> step());
      for (int round = 0; round < 20; round++) {
        tick();
        send();
        IntStream.range(0, toMember.size()).forEach(index -> serve());
        IntStream.range(0, toClient.size()).forEach(index -> toClient.remove().run());
      }
      assertEquals(log.stream().distinct().toList(), log, name);
      recorders.forEach(recorder -> assertEquals(log, recorder.paths, name));
      assertEquals(recorders.size(), watchIds.size(), name);
      return writes.stream().map(this::checkOutcome).toList();
    }

    private String checkOutcome(Operation write) {
      int zxid = log.indexOf(write.request.getDelete().getPath()) + 1;
      assertTrue(write.result.isDone(), name);
      try {
        assertEquals(zxid, write.result.join().getZxid(), name);
        return "applied";
      } catch (CompletionException failure) {
        Kind kind = ((QuorateException) failure.getCause()).kind();
        assertTrue(zxid == 0 || kind == Kind.OUTCOME_UNKNOWN, name);
        return kind.name();
      }
    }

    private void step() {
      switch (random.nextInt(40)) {
        case 0 -> reconnect();
        case 1 -> submit().giveUp(OUTAGE);
        case 2 -> writes.stream().skip(Math.max(0, writes.size() - 2)).limit(1).forEach(each -> each.giveUp(OUTAGE));
        case 3 -> {
          watches.remove(recorders.get(0));
          watches.add(recorders.get(0));
        }
        case 4, 5 -> {
          var position = Position.newBuilder().setZxid(log.size()).setOrdinal(-1).build();
          toClient.add(() -> watches.onHeartbeat(position));
        }
        case 6, 7, 8 -> tick();
        case 9, 10, 11, 12 -> submit();
        case 13, 14, 15, 16 -> send();
        case 17, 18, 19, 20, 21, 22, 23, 24 -> serve();
        default -> Optional.ofNullable(toClient.poll()).ifPresent(Runnable::run);
      }
    }

    private Operation submit() {
      var write = write("/" + writes.size());
      write.deadline = now + 10 * TICK;
      writes.add(write);
      pipeline.add(write);
      return write;
    }

    private void tick() {
      now += TICK;
      pipeline.advance(now, null);
    }

    private void send() {
      var frame = ClientFrame.newBuilder();
      pipeline.fill(frame, false, now);
      toMember.addAll(frame.getRequestsList());
    }

    private void reconnect() {
      watches.onDetached(OUTAGE);
      pipeline.onDetached();
      // The member can still apply what the client has sent on the old stream.
      serve();
      toMember.clear();
      toClient.clear();
      watchIds.clear();
      if (random.nextInt(3) == 0) {
        replies.clear();
        pipeline.onExpired(OUTAGE);
      }
      replies.stream().skip(pipeline.acknowledged()).forEach(this::respond);
      pipeline.onResumed(replies.size());
      watches.onAttached();
    }

    private void serve() {
      Request request = toMember.poll();
      if (request == null) {
        return;
      }
      var reply = Reply.newBuilder().setXid(request.getXid()).setWriteNumber(request.getWriteNumber());
      if (request.hasAddWatch()) {
        AddWatch watch = request.getAddWatch();
        watchIds.add(watch.getId());
        LongStream.rangeClosed(watch.getSince().getZxid() + 1, log.size()).forEach(z -> fire(z, Set.of(watch.getId())));
      } else if (request.hasRemoveWatch()) {
        watchIds.remove(request.getRemoveWatch().getId());
      } else {
        assertEquals(replies.size() + 1, request.getWriteNumber(), name);
        if (random.nextInt(4) == 0) {
          reply.getErrorBuilder().setKind(ErrorKind.ERROR_KIND_OVERLOADED);
        } else {
          log.add(request.getDelete().getPath());
          fire(log.size(), watchIds);
        }
        replies.add(reply.setZxid(log.size()).build());
      }
      respond(reply.build());
    }

    private void fire(long zxid, Set<Long> ids) {
      var event = WatchEvent.newBuilder().setPath(log.get((int) zxid - 1)).addAllWatchIds(ids);
      event.getPositionBuilder().setZxid(zxid);
      toClient.add(() -> watches.onEvent(event.build()));
    }

    private void respond(Reply reply) {
      toClient.add(() -> pipeline.onReply(reply, now));
    }
  }
}
