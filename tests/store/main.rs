//! The store and etcdctl as processes, alone and against upstream etcd.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod auth;
mod backup;
mod bad_input;
mod compat;
mod degraded;
mod differential;
mod etcdctl_commands;
mod etcdctl_tls;
mod etcdctl_units;
mod etcdutl;
mod fallback;
mod gateway;
mod grpc_protocol;
mod health;
mod kill;
mod leases;
mod members;
mod metrics;
mod migration;
mod names;
mod openssl;
mod proxy;
mod released;
mod settings;
mod setup;
mod snapshot;
mod space;
mod srv;
mod stop;
mod syncs;
mod takeover;
mod tls;
mod unix;
mod v2;
mod watchdog;
mod watchers;
