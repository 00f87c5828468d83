//! `netd`: the firewall and the service network of one machine.

use std::{path::Path, process::ExitCode};

use proa_base::usage::{Argument, Usage};
use proa_base::{cli, settings::read_file};
use proa_network_client::{Error, client, status};
use proa_network_daemon::config::{Config, PROGRAM};
use proa_network_daemon::firewall::{self, host};
use proa_network_daemon::{dns, flannel, password};
use tokio::runtime::Builder;

use crate::{Applet, start};

/// This applet's row.
pub const APPLET: Applet = Applet { name: "netd", link: "/usr/bin/netd", main, usage };

/// A file that only the image has. On any other computer, the rules would cut off its containers and virtual machines.
const IMAGE_FILE: &str = "/usr/lib/proa/container-network";

fn usage() -> Usage {
    let unit = Argument { help: "a replica's unit", ..Argument::list("UNIT")[0] };
    let routes = Argument { help: "the values of its Route= options", ..Argument::list("ROUTE")[0] };
    let hook = |name, about, arguments: &[Argument]| Usage {
        arguments: arguments.to_vec(),
        ..Usage::new(name, about)
    };
    let commands = vec![
        Usage::new("status", "List the machines and replicas in the service network."),
        Usage::new("handover", "Move the floating IP from this machine to another one."),
        Usage::new("withdraw", "Fail the health check and wait for load balancers; run at shutdown."),
        PROGRAM.usage("run", "Configure this machine's tunnels, routes and nftables rules."),
        firewall::settings::PROGRAM
            .usage("firewall", "Install this machine's firewall rules and keep them in place."),
        Usage::new("apply-firewall", "Bring the firewall rules up to date once; run by docker.service."),
        Usage::new("dns", "Serve DNS for replicas on the sockets passed by systemd."),
        Usage::new("flannel", "Give new containers cluster-wide addresses; run by flanneld.service."),
        Usage::new("verify-password", "Compare a password with its hash; run by netd-password.socket."),
        hook("register", "Put a replica into rotation; run by units with Route=.", &[unit, routes]),
        hook("drain", "Take a replica out of rotation and wait for its requests.", &[unit]),
        hook("unregister", "Remove a stopped replica from the service network.", &[unit]),
    ];
    Usage { commands, ..Usage::new(APPLET.name, "Connect the containers of services across machines.") }
        .with_examples(&[
            "netd status",
            "netd run --range=172.24.0.0/14",
            "netd firewall --cluster-networks=10.0.0.0/24",
            "netd apply-firewall",
            "netd dns",
            "netd flannel",
            "netd handover",
            "netd verify-password",
            "netd withdraw",
            "netd register web@1.service 'example.com port=8080'",
            "netd drain web@1.service",
            "netd unregister web@1.service",
        ])
}

/// The addresses that the daemons' settings tell them to listen on. A daemon with invalid settings does not start.
fn listeners() -> Vec<String> {
    use proa_fleet_registry::config as fleet;
    let fleet_file = read_file(&std::fs::read_to_string(fleet::CONFIG_FILE).unwrap_or_default());
    let etcd = proa_etcd_server::settings::settle_here(&[], proa_admin_daemon::ETCD_FILE.as_ref());
    let etcd_names =
        ["listen-client-urls", "listen-client-http-urls", "listen-metrics-urls", "listen-peer-urls"];
    let daemons: [(_, &[&str]); 5] = [
        (etcd.ok().map(|it| it.settings), &etcd_names),
        (fleet::PROGRAM.settle_here(&[], &fleet_file).ok(), &["listen"]),
        (proa_admin_daemon::settings::PROGRAM.settle_here(&[], &[]).ok(), &["listen"]),
        (proa_update_engine::settings::settle(&[], []).ok().map(|it| it.0), &["fleetlock-listen"]),
        (proa_update_server::config::PROGRAM.settle_here(&[], &[]).ok(), &["api-listen"]),
    ];
    let valid = daemons.iter().filter_map(|(settings, names)| Some((settings.as_ref()?, *names)));
    valid.flat_map(|(settings, names)| names.iter().flat_map(|name| settings.list(name))).collect()
}

fn main(args: Vec<String>) -> ExitCode {
    if start::prints_version(APPLET.name, &args) {
        return ExitCode::SUCCESS;
    }
    let result = match args.split_first().map(|(command, rest)| (command.as_str(), rest)) {
        Some(("run", rest)) => Config::load(rest).map(|config| {
            proa_base::log::start(config.fleet.log_level);
            let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build();
            start::serve_metrics(APPLET.name);
            start::daemon(APPLET.name, runtime, proa_network_daemon::run(config))
        }),
        Some(("firewall" | "apply-firewall", _)) if !Path::new(IMAGE_FILE).exists() => {
            Err(Error::Refused("the firewall runs only on a Proa machine".to_owned()))
        }
        Some(("firewall", rest)) => {
            proa_base::log::start("info");
            host::run(rest, listeners).map(|never| match never {})
        }
        Some(("apply-firewall", [])) => host::apply(listeners).map(|()| ExitCode::SUCCESS),
        Some(("dns", [])) => {
            Ok(start::daemon(APPLET.name, Builder::new_current_thread().enable_all().build(), dns::serve()))
        }
        Some(("flannel", [])) => flannel::enable().map(|()| ExitCode::SUCCESS),
        Some(("verify-password", [])) => password::verify().map(|()| ExitCode::SUCCESS),
        Some(("handover", [])) => client::hand_over().map(|()| ExitCode::SUCCESS),
        Some(("withdraw", [])) => client::withdraw().map(|()| ExitCode::SUCCESS),
        Some(("register", [unit, routes @ ..])) => client::register(unit, routes).map(|()| ExitCode::SUCCESS),
        Some(("drain", [unit])) => client::drain(unit).map(|()| ExitCode::SUCCESS),
        Some(("unregister", [unit])) => client::detach(unit).map(|()| ExitCode::SUCCESS),
        Some(("status", [])) => status::report().map(|report| {
            cli::end_with_reader();
            print!("{report}");
            ExitCode::SUCCESS
        }),
        Some((command @ ("register" | "drain" | "unregister"), _)) => {
            eprintln!("netd: {command} expects one unit; run 'netd {command} --help' for usage");
            Ok(ExitCode::FAILURE)
        }
        Some((
            command @ ("apply-firewall" | "dns" | "flannel" | "handover" | "status" | "verify-password"
            | "withdraw"),
            _,
        )) => {
            eprintln!("netd: {command} expects no arguments");
            Ok(ExitCode::FAILURE)
        }
        _ => {
            let hint =
                usage().hint(&args, args.first().map_or("", String::as_str), "run 'netd --help' for usage");
            eprintln!("netd: expected a command and its arguments; {hint}");
            Ok(ExitCode::FAILURE)
        }
    };
    result.unwrap_or_else(|error| cli::fail(APPLET.name, &error))
}
