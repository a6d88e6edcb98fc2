package quorate.client;

import java.time.Instant;

/**
 * An entry in the history of a configuration value.
 *
 * @param value the data and the number of the revision
 * @param zxid the transaction that wrote the revision
 * @param time the time of that transaction
 */
public record ConfigRevision(ConfigValue value, long zxid, Instant time) {}
