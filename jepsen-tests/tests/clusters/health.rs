//! `cluster check`, metrics and probes report what is true during a fault.
