package quorate.client;

/** Whether a client can reach its cluster. */
public enum ConnectionState {
  /** A member with a quorum serves the client. */
  CONNECTED,
  /** The client is looking for such a member. Calls wait, and what it holds lasts until its validity ends. */
  RECONNECTING,
  /** The client is closed. */
  CLOSED
}
