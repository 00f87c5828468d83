//! `netd`: the service network of one machine.

use std::process::ExitCode;

use proa_base::{cli, usage::Usage};
use proa_network_daemon::{
    config::{Config, PROGRAM},
    dns, flannel, status,
};
use tokio::runtime::Builder;

use crate::{Applet, start};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "netd", link: "/usr/bin/netd", main, usage };

fn usage() -> Usage {
    let commands = vec![
        Usage::new("status", "List the machines and replicas in the service network."),
        PROGRAM.usage("run", "Configure this machine's tunnels, routes and nftables rules."),
        Usage::new("dns", "Serve DNS for replicas on the sockets passed by systemd."),
        Usage::new("flannel", "Give new containers cluster-wide addresses; run by flanneld.service."),
    ];
    Usage { commands, ..Usage::new(APPLET.name, "Connect the containers of services across machines.") }
        .with_examples(&["netd status", "netd run --range=172.24.0.0/14", "netd dns", "netd flannel"])
}

fn main(args: Vec<String>) -> ExitCode {
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    let result = match args.split_first().map(|(command, rest)| (command.as_str(), rest)) {
        Some(("run", rest)) => Config::load(rest).map(|config| {
            proa_base::log::start(config.fleet.log_level);
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            start::daemon(APPLET.name, runtime, proa_network_daemon::run(config))
        }),
        Some(("dns", [])) => {
            Ok(start::daemon(APPLET.name, Builder::new_current_thread().enable_all().build(), dns::serve()))
        }
        Some(("flannel", [])) => flannel::enable().map(|()| ExitCode::SUCCESS),
        Some(("status", [])) => status::report().map(|report| {
            cli::end_with_reader();
            print!("{report}");
            ExitCode::SUCCESS
        }),
        _ => {
            let hint =
                usage().hint(&args, args.first().map_or("", String::as_str), "run 'netd --help' for usage");
            eprintln!("netd: expected the command status, run, dns or flannel; {hint}");
            Ok(ExitCode::FAILURE)
        }
    };
    result.unwrap_or_else(|error| cli::fail(APPLET.name, &error))
}
