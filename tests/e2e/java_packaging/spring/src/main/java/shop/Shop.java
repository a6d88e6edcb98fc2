package shop;

import io.grpc.ManagedChannel;
import io.grpc.health.v1.HealthCheckRequest;
import io.grpc.health.v1.HealthGrpc;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.context.annotation.Bean;
import quorate.client.CallerOptions;
import quorate.client.Quorate;

/** Takes a lock, calls a service, and leaves the clean-up to Spring. */
@SpringBootApplication
public class Shop {
  public static void main(String[] arguments) {
    SpringApplication.run(Shop.class, arguments);
  }

  @Bean
  Quorate quorate(@Value("${quorate.endpoints}") String endpoints) {
    return Quorate.builder(endpoints).connect();
  }

  @Bean
  ManagedChannel orders(Quorate client) {
    return client.channelBuilder("quorate:///orders", CallerOptions.DEFAULT).build();
  }

  @Bean
  ApplicationRunner check(Quorate client, ManagedChannel orders) {
    return arguments -> {
      client.lock("/locks/shop");
      var response = HealthGrpc.newBlockingStub(orders).check(HealthCheckRequest.getDefaultInstance());
      System.out.println("orders is " + response.getStatus());
    };
  }
}
