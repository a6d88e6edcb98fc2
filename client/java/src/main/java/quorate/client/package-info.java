/**
 * A client for Quorate. Start with {@link quorate.client.Quorate}. Messages, such as a node's metadata, are the
 * generated classes in {@code quorate.client.v1}.
 *
 * <p>To read the source, begin with {@code Session}, which carries the requests for nodes, watches and locks. Its rules
 * are in {@code Pipeline}, {@code WatchTable} and {@code Heartbeats}, which do no I/O. {@code Connection} keeps the
 * channel, and {@code Calls} makes unary calls, such as those for a registration's own lease. One {@code Loop} thread
 * owns all of that state, and {@code Callbacks} run the application's code.
 */
package quorate.client;
