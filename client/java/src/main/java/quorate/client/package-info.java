/**
 * A client for Quorate. Start with {@link quorate.client.Quorate}. Messages, such as a node's metadata, are the
 * generated classes in {@code quorate.client.v1}.
 *
 * <h2>Threads</h2>
 *
 * <p><b>Your callbacks never run on the thread that keeps the session,</b> and may block or call the client. Listeners
 * and futures' callbacks share a few threads, and get more when those block. A grant, a loss or a job gets a thread at
 * once. The callbacks of one watch, cache or shard run in order. What a method reports before it returns, it reports on
 * its caller's thread.
 * Whatever a callback throws costs only that call, but see {@link quorate.client.Watch}.
 *
 * <h2>The source</h2>
 *
 * <p>This package has the handles, and what keeps them. The packages below {@code quorate.client.internal} are not part
 * of the API, and each uses only those before it:
 *
 * <ol>
 *   <li>{@code concurrent}: the {@code Loop} that owns a client's state, and the {@code Callbacks} that run your code.
 *   <li>{@code transport}: the {@code Connection} to one healthy member, and calls and streams with retries.
 *   <li>{@code session}: {@code Session} keeps the session, by the rules in {@code SessionState}. Begin here.
 *   <li>{@code nodes}: the requests, events and caches of nodes.
 *   <li>{@code routing}: routing tables and the gRPC balancer, which need no session.
 * </ol>
 */
package quorate.client;
