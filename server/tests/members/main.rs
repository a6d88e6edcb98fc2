//! Integration tests of running members: authentication and authorization, each client protocol, membership
//! changes and failures.
//!
//! All these tests share one binary, because each additional binary would link the server's generic code
//! again.

mod accounts;
mod bootstrap;
mod certificate_trust;
mod console;
mod console_changes;
mod consul;
mod disk_reserve;
mod disk_space;
mod divergent_state;
mod file_limit;
mod frames;
mod grpc_limits;
mod grpc_locks;
mod grpc_registry;
mod grpc_services;
mod grpc_session;
mod http_probes;
mod idle_memory;
mod in_process;
mod isolation;
mod linkerd;
mod lost_files;
mod membership;
mod new_addresses;
mod peer_tls;
mod permission_table;
mod permissions;
mod ports;
mod registry_watch;
mod revocation;
mod roles;
mod secrets;
mod shared_cluster;
mod support;
mod teams;
mod xds;
mod zookeeper_decoder;
mod zookeeper_limits;
mod zookeeper_members;
mod zookeeper_monitoring;
mod zookeeper_permissions;
mod zookeeper_protocol;
mod zookeeper_sasl;
mod zookeeper_tls;
