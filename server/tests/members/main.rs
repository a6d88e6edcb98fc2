//! Integration tests of running members: authentication and authorization, each client protocol, membership
//! changes and failures.
//!
//! All these tests share one binary, because each additional binary would link the server's generic code
//! again.

mod at_rest;
mod console;
mod console_changes;
mod damaged_state;
mod dev;
mod disk_reserve;
mod file_limit;
mod founding;
mod frames;
mod gates;
mod grpc_door;
mod grpc_session;
mod http_door;
mod linkerd_door;
mod members_change;
mod new_addresses;
mod ports;
mod registry_watch;
mod rights;
mod rights_table;
mod roles;
mod secrets;
mod support;
mod xds;
mod zookeeper_decoder;
mod zookeeper_door;
mod zookeeper_limits;
mod zookeeper_members;
mod zookeeper_rights;
mod zookeeper_tls;
