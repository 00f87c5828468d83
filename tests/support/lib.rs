//! Shared code of the integration tests: servers and machines as processes, their clients, and
//! the checks for prerequisites such as root.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
#![allow(
    missing_docs,
    clippy::should_implement_trait,
    reason = "only the tests of this workspace use these items"
)]

pub mod browser;
pub mod churn;
pub mod compose;
pub mod console;
pub mod debian_image;
pub mod demo;
pub mod dns;
pub mod emulated;
pub mod etcd;
pub mod fleet;
pub mod forgetful_disk;
pub mod guarded_store;
pub mod http;
pub mod http_proxy;
pub mod lossy_disk;
pub mod machines;
pub mod manual_steps;
pub mod message_bus;
pub mod namespaces;
pub mod omahad;
pub mod operator;
pub mod own_update;
pub mod page;
pub mod paths;
pub mod pki;
pub mod place;
pub mod prerequisites;
pub mod process;
pub mod publisher;
pub mod registry;
pub mod released;
pub mod requests;
pub mod sockets;
pub mod stand_in;
pub mod time_server;
pub mod traffic;
pub mod typed;
pub mod updater;
pub mod userland;
pub mod wait;
pub mod webhook;
