package shop;

import io.grpc.ManagedChannel;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthGrpc;
import java.time.Duration;
import java.util.UUID;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.TimeUnit;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.SmartLifecycle;
import org.springframework.context.annotation.Bean;
import org.springframework.web.bind.annotation.GetMapping;
import org.springframework.web.bind.annotation.RestController;
import quorate.client.CallerOptions;
import quorate.client.Quorate;
import quorate.client.Registration;
import quorate.client.v1.Instance;

/** Serves HTTP, takes a lock, calls a service, and leaves the clean-up to Spring. */
@SpringBootApplication
@RestController
public class Shop {
  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  @Bean
  Quorate quorate(@Value("${quorate.endpoints}") String endpoints) {
    return Quorate.builder(endpoints).connect();
  }

  @Bean
  SmartLifecycle instance(Quorate client, @Value("${server.address}") String ip, @Value("${server.port}") int port) {
    var instance = Instance.newBuilder().setId(UUID.randomUUID().toString()).setAddress(ip).putPorts("main", port);
    return new SmartLifecycle() {
      private volatile Registration registration;

      public void start() { registration = client.register("shop", instance.build()); }

      public boolean isRunning() { return registration != null && !registration.ended().isDone(); }

      public void stop() {
        registration.drainAndClose(Duration.ofSeconds(20));
        // Callers learn of the drain with a short delay.
        new CompletableFuture<Void>().completeOnTimeout(null, 2, TimeUnit.SECONDS).join();
      }
    };
  }

  @GetMapping("/")
  String greet() {
    return "hello";
  }

  @Bean
  ManagedChannel orders(Quorate client) {
    return client.channelBuilder("quorate:///orders", CallerOptions.DEFAULT).build();
  }

  @Bean
  ApplicationRunner check(Quorate client, ManagedChannel orders, @Value("${server.port}") int port) {
    return arguments -> {
      client.lock("/locks/" + port);
      var response = HealthGrpc.newBlockingStub(orders).check(HealthCheckRequest.getDefaultInstance());
      System.out.println("orders is " + response.getStatus());
    };
  }
}
