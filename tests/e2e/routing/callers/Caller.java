import com.google.protobuf.StringValue;
import io.grpc.CallOptions;
import io.grpc.Channel;
import io.grpc.ClientInterceptors;
import io.grpc.ManagedChannel;
import io.grpc.Metadata;
import io.grpc.MethodDescriptor;
import io.grpc.StatusRuntimeException;
import io.grpc.protobuf.ProtoUtils;
import io.grpc.stub.ClientCalls;
import io.grpc.stub.MetadataUtils;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Executors;
import quorate.client.CallerOptions;
import quorate.client.Quorate;

/** The Java library's caller. ../README.md describes the protocol. */
public final class Caller {
  private static final StringValue REQUEST = StringValue.of("java");
  private static final MethodDescriptor.Marshaller<StringValue> TEXT = ProtoUtils.marshaller(StringValue.of(""));

  private Caller() {}

  public static void main(String[] arguments) {
    var options = CallerOptions.DEFAULT.withZone(arguments[1])
        .withTls(Path.of(arguments[2]), Path.of(arguments[3]), Path.of(arguments[4]));
    var settings = Quorate.builder(arguments[0]).timeout(Duration.ofMinutes(1));
    try (var client = settings.connect(); var input = new Scanner(System.in)) {
      ManagedChannel channel = null;
      while (input.hasNextLine()) {
        String[] words = input.nextLine().split(" ");
        if (words[0].equals("call")) {
          System.out.println("ok " + String.join(" ", callAll(withHeader(channel, words[2]), words)));
          continue;
        }
        if (channel != null) {
          channel.shutdownNow();
        }
        var chosen = words.length > 2 ? options.withIdempotentCalls() : options;
        channel = client.channelBuilder("quorate:///" + words[1], chosen).build();
        System.out.println("ok");
      }
    }
  }

  private static Channel withHeader(Channel channel, String header) {
    var headers = new Metadata();
    String[] parts = header.split(":");
    if (parts.length == 2) {
      headers.put(Metadata.Key.of(parts[0], Metadata.ASCII_STRING_MARSHALLER), parts[1]);
    }
    return ClientInterceptors.intercept(channel, MetadataUtils.newAttachHeadersInterceptor(headers));
  }

  private static List<String> callAll(Channel channel, String[] words) {
    var method = MethodDescriptor.newBuilder(TEXT, TEXT)
        .setFullMethodName(words[1].substring(1)).setType(MethodDescriptor.MethodType.UNARY).build();
    var threads = Executors.newFixedThreadPool(Integer.parseInt(words[3]));
    var calls = Arrays.stream(words).skip(4)
        .map(key -> CompletableFuture.supplyAsync(() -> key + "=" + call(channel, method, key), threads)).toList();
    threads.shutdown();
    return calls.stream().map(CompletableFuture::join).toList();
  }

  private static String call(Channel channel, MethodDescriptor<StringValue, StringValue> method, String key) {
    var keyed = key.equals("-") ? channel : ClientInterceptors.intercept(channel, Quorate.key(key));
    try {
      return ClientCalls.blockingUnaryCall(keyed, method, CallOptions.DEFAULT, REQUEST).getValue();
    } catch (StatusRuntimeException error) {
      System.err.println(error);
      return Integer.toString(error.getStatus().getCode().value());
    }
  }
}
