package quorate.client;

import com.google.protobuf.ByteString;

/**
 * One revision of a configuration value.
 *
 * @param data the value
 * @param revision the number of the revision, from 1
 */
public record ConfigValue(ByteString data, int revision) {
  /** Returns the value as UTF-8 text. */
  public String text() {
    return data.toStringUtf8();
  }
}
