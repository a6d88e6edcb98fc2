import com.google.protobuf.ByteString;
import io.grpc.CallOptions;
import io.grpc.ManagedChannel;
import io.grpc.ManagedChannelBuilder;
import io.grpc.MethodDescriptor;
import io.grpc.Status;
import io.grpc.StatusRuntimeException;
import io.grpc.stub.ClientCalls;
import java.util.ArrayDeque;
import java.util.concurrent.TimeUnit;
import quorate.v1.*;
import quorate.v1.LocksOuterClass.*;
import quorate.v1.RegistryOuterClass.*;
import quorate.v1.RingOuterClass.LocateRequest;
import quorate.v1.ShardsOuterClass.RenewRequest;

/** Registers, holds a lock and shards, and routes a key, with generated stubs only. */
public final class OrdersInstance {
  private static final ArrayDeque<ManagedChannel> members = new ArrayDeque<>();

  private record Reply<R>(R message, long sentNanos) {}

  /** Sends a request to one member after another, and throws only if every member would reject it. */
  private static <Q, R> Reply<R> call(MethodDescriptor<Q, R> method, Q request) throws InterruptedException {
    while (true) {
      long sent = System.nanoTime();
      try {
        var options = CallOptions.DEFAULT.withDeadlineAfter(2, TimeUnit.SECONDS);
        return new Reply<>(ClientCalls.blockingUnaryCall(members.peek(), method, options, request), sent);
      } catch (StatusRuntimeException error) {
        switch (error.getStatus().getCode()) {
          case FAILED_PRECONDITION, NOT_FOUND, INVALID_ARGUMENT, PERMISSION_DENIED, UNAUTHENTICATED -> throw error;
          default -> System.err.println(error.getMessage());
        }
        members.peek().resetConnectBackoff();
        members.add(members.remove());
        Thread.sleep(100);
      }
    }
  }

  /** Runs until an operator removes the instance. */
  private static void serve(Instance.Builder instance) throws InterruptedException {
    var register = RegisterRequest.newBuilder().setService("orders").setInstance(instance).setTtlMs(10_000);
    Lease lease = call(RegistryGrpc.getRegisterMethod(), register.setResume(true).build()).message().getLease();
    call(LocksGrpc.getEnqueueMethod(), EnqueueRequest.newBuilder().setLease(lease).setPath("/locks/orders").build());
    var request = RenewRequest.newBuilder().setLease(lease).setShardCount(64).setWaitMs(1000);
    while (true) {
      var reply = call(ShardsGrpc.getRenewMethod(), request.build());
      var held = reply.message();
      // Request handlers may use the lock and the confirmed shards until this time.
      long validUntil = reply.sentNanos() + TimeUnit.MILLISECONDS.toNanos(held.getValidMs());
      request.setKnownDigest(held.getDigest()).clearConfirmed().clearReleased();
      for (var grant : held.getShardsList()) {
        if (grant.getRevoked()) request.addReleased(grant); // once its requests have finished
        else request.addConfirmed(grant); // once its state is loaded
      }
      if (!held.getRegistered() && held.getShardsCount() == 0) break;
      var locate = LocateRequest.newBuilder().setService("orders").setKey(ByteString.copyFromUtf8("customer-42"));
      var holder = call(RingGrpc.getLocateMethod(), locate.build()).message().getHolder();
      System.out.printf("lock=%d shards=%d valid_ms=%d customer-42=%s%n", held.getLocksOrDefault("/locks/orders", 0),
          request.getConfirmedCount(), TimeUnit.NANOSECONDS.toMillis(validUntil - System.nanoTime()), holder.getId());
    }
    call(LocksGrpc.getReleaseMethod(), ReleaseRequest.newBuilder().setLease(lease).build());
  }

  public static void main(String[] arguments) throws InterruptedException {
    if (arguments.length < 3) throw new IllegalArgumentException("usage: OrdersInstance ID PORT MEMBER...");
    for (int index = 2; index < arguments.length; index++) {
      members.add(ManagedChannelBuilder.forTarget(arguments[index]).usePlaintext().build());
    }
    var instance = Instance.newBuilder().setId(arguments[0]).setAddress("127.0.0.1");
    instance.setGeneration(System.currentTimeMillis());
    while (true) {
      try {
        serve(instance.putPorts("main", Integer.parseInt(arguments[1])));
        return;
      } catch (StatusRuntimeException error) {
        if (error.getStatus().getCode() == Status.Code.NOT_FOUND) return;
        if (error.getStatus().getCode() != Status.Code.FAILED_PRECONDITION) throw error;
        System.err.println("the lease has ended; registering again");
      }
    }
  }
}
