//! Replication and forwarding recover from lost connections, slow links and stalled leaders.
