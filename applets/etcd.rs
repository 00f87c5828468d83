//! `etcd`: one member of the store.

use std::{path::Path, process::ExitCode};

use proa_base::usage::Usage;
use proa_etcd_server::{
    proxy::PROXY,
    relay::GATEWAY,
    settings::{PROGRAM, Settled, settle_here},
};

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "etcd", link: "/usr/bin/etcd", main, usage };

fn usage() -> Usage {
    // Flags may stand before and behind the word.
    let started = |usage: Usage| {
        let commands = vec![Usage::new("start", "Run in the foreground until stopped.")];
        Usage { is_global: true, commands, ..usage }
    };
    let mut usage = PROGRAM.usage(APPLET.name, "Run a member of the distributed key-value store.");
    usage.notes.push(format!("Settings are also read from {FILE}, if it exists."));
    usage.commands = vec![
        started(PROXY.usage(
            "grpc-proxy",
            "Run a gRPC proxy that serves a cluster on one address and coalesces watches.",
        )),
        started(GATEWAY.usage("gateway", "Run a TCP proxy that forwards connections to the members.")),
    ];
    usage.with_examples(&[
        "etcd --name m1 --data-dir /var/lib/etcd",
        "etcd grpc-proxy start --endpoints 10.0.0.11:2379",
        "etcd gateway start --endpoints 10.0.0.11:2379",
    ])
}

/// The image's own settings. In a file, since the kernel command line is stronger
/// than a file and weaker than the environment of a unit.
pub(crate) const FILE: &str = "/etc/proa/etcd.conf";

fn main(args: Vec<String>) -> ExitCode {
    match args.first().map(|word| word.trim_start_matches('-')) {
        Some("grpc-proxy") => return proa_etcd_server::proxy::main(&args[1..]),
        Some("gateway") => return proa_etcd_server::relay::gateway(&args[1..]),
        // Scripts look for this line.
        Some("version") => {
            println!("etcd Version: {}", proa_etcd_member::PROTOCOL_VERSION);
            println!("Proa: {}", proa_base::version::full());
            return ExitCode::SUCCESS;
        }
        Some(_) | None => {}
    }
    crate::memory::purge_in_background();
    match settle_here(&args, Path::new(FILE)) {
        Ok(settled) => proa_etcd_server::run(&Settled { protected: crate::protected::here(), ..settled }),
        Err(error) => proa_base::cli::fail("etcd", &error),
    }
}
