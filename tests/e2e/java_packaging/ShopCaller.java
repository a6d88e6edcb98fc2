import java.io.IOException;
import java.net.URI;
import java.net.http.HttpClient;
import java.net.http.HttpRequest;
import java.net.http.HttpResponse;
import quorate.client.Quorate;

/** Calls the service shop without retries, and prints each call's instance and status. An error ends it. */
public final class ShopCaller {
  public static void main(String[] endpoints) throws IOException, InterruptedException {
    var http = HttpClient.newHttpClient();
    try (var client = Quorate.builder(endpoints).connect(); var shop = client.follow("shop")) {
      while (true) {
        try (var pick = shop.pick()) {
          var request = HttpRequest.newBuilder(URI.create("http://" + pick.endpoint())).build();
          int status = http.send(request, HttpResponse.BodyHandlers.discarding()).statusCode();
          System.out.println(pick.endpoint() + "=" + status);
          pick.succeeded();
        }
        Thread.sleep(10);
      }
    }
  }
}
