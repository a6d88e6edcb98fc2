package quorate.client.internal.routing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;

import com.google.gson.JsonObject;
import com.google.gson.JsonParser;
import com.google.protobuf.util.JsonFormat;
import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.Test;
import quorate.client.Owner;
import quorate.client.v1.GetRingResponse;
import quorate.client.v1.WatchRoutingResponse;
import quorate.client.v1.WatchShardsResponse;

class VectorsTest {
  @Test
  void hashesAndOwnersAreThoseOfTheOtherLibraries() throws IOException {
    var vectors = JsonParser.parseString(Files.readString(Path.of("../vectors/owners.json"))).getAsJsonObject();
    var keys = new ArrayList<String>();
    for (var entry : vectors.getAsJsonArray("keys")) {
      String key = entry.getAsJsonObject().get("key").getAsString();
      assertEquals(entry.getAsJsonObject().get("hash").getAsString(), "%016x".formatted(Xxh64.hash(key)), key);
      keys.add(key);
    }
    assertFalse(keys.isEmpty() || vectors.getAsJsonArray("services").isEmpty());
    var parser = JsonFormat.parser().ignoringUnknownFields();
    for (var entry : vectors.getAsJsonArray("services")) {
      var service = entry.getAsJsonObject();
      var ring = GetRingResponse.newBuilder();
      parser.merge("{\"members\": " + service.get("members") + "}", ring);
      var table = WatchRoutingResponse.newBuilder();
      for (var member : ring.getMembersList()) {
        var target = table.addPutBuilder().setId(member.getInstanceId()).setEndpoint(member.getEndpoint());
        target.setHashKey(member.getHashKey()).addRingsBuilder().setPoints(member.getPoints());
      }
      Routes routes = Routes.EMPTY.withRouting(table.build());
      assertOwners(service, "owners", routes, keys);
      if (service.has("holders")) {
        var shards = WatchShardsResponse.newBuilder();
        parser.merge(service.toString(), shards);
        assertOwners(service, "holders", routes.withShards(shards.build()), keys);
      }
    }
  }

  private static void assertOwners(JsonObject service, String field, Routes routes, List<String> keys) {
    var expected = service.getAsJsonArray(field).asList().stream().map(id -> id.getAsString()).toList();
    var found = keys.stream().map(key -> routes.owner(key).map(Owner::id).orElse("")).toList();
    assertEquals(expected, found, service.get("name").getAsString());
  }
}
