//! A cluster from power-on to the prompt, with its progress on standard output.

use crate::{place, prompt, signals};
use proa_qemu::{
    Accel, Cluster, Fleet, Image, Outside,
    dashboard::{Dashboard, OVERRIDES},
    disk, fleet,
    machine::{CONTAINERS_MEMORY_MIB, UNIT_PORT},
    page, registry,
    router::{FLOATING_IP, Router},
};
use std::{
    error::Error,
    fs,
    io::Write,
    net::{Ipv4Addr, TcpListener},
    path::{Path, PathBuf},
    process::ExitCode,
    time::{Duration, Instant},
};

/// How long the machines may take to list each other. Three take about half a minute
/// under emulation on two idle cores; a busy host may take several times as long.
const LISTED_WITHIN: Duration = Duration::from_secs(300);

/// How long a unit may take to run once it was handed over.
const RUNNING_WITHIN: Duration = Duration::from_secs(90);

/// The interface to this host once more, with a name server: units pull images.
const NAME_SERVER: &str = "ip=10.0.2.15::10.0.2.2:255.255.255.0::eth1:off:10.0.2.3";

/// This host's loopback address, as the machines see it.
pub const HOST: Ipv4Addr = Ipv4Addr::new(10, 0, 2, 2);

/// How long a Compose application may take to deploy, including its image pulls under emulation.
const DEPLOYED_WITHIN: Duration = Duration::from_secs(900);

/// How often the cluster is asked.
const LOOK: Duration = Duration::from_millis(500);

/// What a shell answers when Ctrl-C ended a program.
const INTERRUPTED: u8 = 130;

/// What the user asked for.
pub struct Wanted {
    /// The image to boot.
    pub image: Image,
    /// How many machines.
    pub machines: u8,
    /// The Compose file or unit file to deploy.
    pub unit: PathBuf,
    /// The one binary, for this host.
    pub proa: PathBuf,
    /// Words to add to the kernel command line.
    pub append: String,
    /// Whether an application that does not run is an error.
    pub is_strict: bool,
}

/// A cluster on which the application has been deployed.
pub struct Running<'a> {
    /// Its client.
    pub fleet: &'a Fleet,
    /// The directory with its context.
    pub dir: &'a Path,
    /// The port on this host that leads to the application.
    pub port: u16,
}

/// The step after the deployment. The cluster stops when it returns.
pub type Then<'a> = &'a dyn Fn(&mut Cluster, &Running<'_>) -> Result<(), Stopped>;

/// Why a wait ended without what was waited for.
pub enum Stopped {
    Interrupted,
    Failed(Box<dyn Error>),
}

impl<E: Into<Box<dyn Error>>> From<E> for Stopped {
    fn from(error: E) -> Self {
        Self::Failed(error.into())
    }
}

/// Boots the cluster, runs the unit, shows both, and calls `then`.
///
/// # Errors
/// Whatever kept the cluster from running, with the last lines of a console.
pub fn run(wanted: &Wanted, then: Then<'_>) -> Result<ExitCode, Box<dyn Error>> {
    signals::note_them();
    let dir = place::folder_of_the_run()?;
    let accel = Accel::find(&wanted.image, dir.path())?;
    match accel {
        Accel::Kvm => println!("QEMU with KVM"),
        Accel::Tcg => println!(
            "QEMU without KVM ({}): the machines are emulated, which is slower",
            Accel::why_emulated()
        ),
    }
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    registry::serve(&listener, &place::demo_images())?;
    let mirror = (HOST, listener.local_addr()?.port()).into();
    let words = format!(
        "{NAME_SERVER} feed.initial-url=image network.floating-ip={FLOATING_IP} {}",
        registry::with_mirror(&wanted.append, mirror)
    );
    let size = wanted.machines;
    disk::check_room(dir.path(), size.into())?;
    let image = wanted.image.clone().unpacked(dir.path())?;
    let mut cluster = Cluster::new(&image, accel, size, &words, Outside::Host, dir.path())?;
    cluster.machines.iter_mut().for_each(|machine| machine.give_memory(CONTAINERS_MEMORY_MIB));
    cluster.close(&wanted.proa, dir.path())?;
    match show(wanted, &mut cluster, dir.path(), then) {
        Ok(()) => Ok(ExitCode::SUCCESS),
        Err(Stopped::Interrupted) => Ok(ExitCode::from(INTERRUPTED)),
        Err(Stopped::Failed(error)) => {
            print_consoles(&cluster);
            Err(error)
        }
    }
}

fn show(wanted: &Wanted, cluster: &mut Cluster, dir: &Path, then: Then<'_>) -> Result<(), Stopped> {
    let start = Instant::now();
    println!("booting {} machines from one image", wanted.machines);
    cluster.power_on()?;
    for machine in &cluster.machines {
        let (etcd, fleet) = (machine.etcd_endpoint(), machine.fleet_endpoint());
        println!(
            "  {}: etcd {etcd}, fleet {fleet}, console {}",
            machine.name(),
            machine.serial_log().display()
        );
    }
    let endpoint = cluster.machines[0].fleet_endpoint();
    let identity = Some(dir.join("you.key"));
    let fleet = Fleet { proa: wanted.proa.clone(), endpoint, identity };
    wait_for_machines(&fleet, cluster, start)?;
    fleet.show(&["list-machines"])?;
    let is_compose =
        wanted.unit.extension().is_some_and(|extension| extension == "yaml" || extension == "yml");
    // A plain unit's port is open only on its own machine, which need not have the floating IP.
    let _router;
    let (port, problem) = if is_compose {
        let port = page::listen()?.local_addr()?.port();
        _router = Router::start(cluster.hub(), &[(port, UNIT_PORT)])?;
        (port, deploy_application(&fleet, cluster, &wanted.unit, port)?)
    } else {
        let ports = cluster.machines.iter().map(|machine| machine.unit_port()).collect();
        (page::open(ports)?, start_unit(&fleet, cluster, &wanted.unit)?)
    };
    if let Some(problem) = problem {
        if wanted.is_strict {
            return Err(problem.into());
        }
        println!("\n{problem}; the cluster keeps running so that you can inspect it");
    }
    let dashboard = Dashboard::start(&wanted.proa, cluster, dir)?;
    println!("\nDashboard: {}", dashboard.url);
    then(cluster, &Running { fleet: &fleet, dir, port })
}

/// Deploys a Compose file. Returns the problem if the application does not run.
fn deploy_application(
    fleet: &Fleet,
    cluster: &mut Cluster,
    file: &Path,
    port: u16,
) -> Result<Option<String>, Stopped> {
    let mut up = fleet.spawn(&["up", &file.display().to_string()])?;
    let status = poll(cluster, DEPLOYED_WITHIN, || up.try_wait().transpose());
    up.kill().and_then(|()| up.wait())?;
    let Some(status) = status?.transpose()? else {
        return Ok(Some(format!("the deploy has not finished after {} s", DEPLOYED_WITHIN.as_secs())));
    };
    fleet.show(&["list-services"])?;
    fleet.show(&["list-units"])?;
    if !status.success() {
        return Ok(Some(format!("cannot deploy {}", file.display())));
    }
    if file == place::demo() { show_demo_page(cluster, port) } else { Ok(None) }
}

/// Prints the demo's page through the floating IP. Returns the problem if it shows no counter.
pub fn show_demo_page(cluster: &mut Cluster, port: u16) -> Result<Option<String>, Stopped> {
    let has_counter = |page: &String| {
        page.split_once("Visits: ").is_some_and(|(_, rest)| rest.starts_with(|c: char| c.is_ascii_digit()))
    };
    let Some(page) = poll(cluster, RUNNING_WITHIN, || page::fetch(port).ok().filter(has_counter))? else {
        return Ok(Some(format!(
            "the floating IP {FLOATING_IP} does not serve the demo's page with its counter"
        )));
    };
    println!("\nfloating IP {FLOATING_IP}, port 8080: {}", page.trim().replace('\n', " "));
    Ok(None)
}

/// Starts a unit file. Returns the problem if the unit does not become active.
fn start_unit(fleet: &Fleet, cluster: &mut Cluster, file: &Path) -> Result<Option<String>, Stopped> {
    let mut name = file.file_name().unwrap_or_default().to_string_lossy().into_owned();
    // As fleetctl reads a word without a type, and a file of Quadlet.
    if let Some(stem) = name.strip_suffix(".container") {
        name = format!("{stem}.service");
    } else if !name.contains('.') {
        name.push_str(".service");
    }
    // Not waiting there: the wait here has a deadline and looks at the machines too.
    fleet.show(&["start", "--no-block", &file.display().to_string()])?;
    let running = wait_for_unit(fleet, cluster, &name)?;
    fleet.show(&["list-units"])?;
    // A unit that has ended well or a template has no journal worth a failure.
    if let Err(error) = fleet.show(&["journal", "--lines=5", &name]) {
        println!("{error}");
    }
    Ok((!running).then(|| format!("{name} is not active after {} s", RUNNING_WITHIN.as_secs())))
}

fn wait_for_machines(fleet: &Fleet, cluster: &mut Cluster, start: Instant) -> Result<(), Stopped> {
    let mut before = 0;
    loop {
        let listed = fleet.machines();
        let count = listed.as_ref().map_or(0, Vec::len);
        if count != before {
            println!(
                "  {:3} s: {count} of {} machines listed",
                start.elapsed().as_secs(),
                cluster.machines.len()
            );
            before = count;
        }
        if count == cluster.machines.len() {
            return Ok(());
        }
        if start.elapsed() > LISTED_WITHIN {
            let why = listed.err().unwrap_or_else(|| format!("only {count} are listed"));
            return Err(format!(
                "the machines did not form a cluster within {} s: {why}",
                LISTED_WITHIN.as_secs()
            )
            .into());
        }
        look_again(cluster)?;
    }
}

/// Whether the unit is active on some machine, in time.
fn wait_for_unit(fleet: &Fleet, cluster: &mut Cluster, name: &str) -> Result<bool, Stopped> {
    let is_active = |line: &String| line.split_whitespace().any(|word| word == "active");
    Ok(poll(cluster, RUNNING_WITHIN, || fleet.unit(name).ok().flatten().filter(is_active))?.is_some())
}

/// Repeats `attempt` until it has a result or the timeout expires.
pub fn poll<T>(
    cluster: &mut Cluster,
    timeout: Duration,
    mut attempt: impl FnMut() -> Option<T>,
) -> Result<Option<T>, Stopped> {
    let start = Instant::now();
    while start.elapsed() < timeout {
        if let Some(result) = attempt() {
            return Ok(Some(result));
        }
        look_again(cluster)?;
    }
    Ok(None)
}

fn look_again(cluster: &mut Cluster) -> Result<(), Stopped> {
    if let Some(machine) =
        cluster.machines.iter_mut().find_map(|machine| (!machine.is_on()).then(|| machine.name()))
    {
        return Err(format!("{machine} exited unexpectedly").into());
    }
    if let Some(machine) = cluster.machines.iter().find(|it| it.serial_text().contains("Kernel panic")) {
        return Err(format!("{} has had a kernel panic", machine.name()).into());
    }
    if signals::pause(LOOK) { Ok(()) } else { Err(Stopped::Interrupted) }
}

/// Hands the cluster to the user.
pub fn stay(cluster: &mut Cluster, &Running { fleet, dir, port }: &Running<'_>) -> Result<(), Stopped> {
    let proa = place::as_typed(&fleet.proa);
    println!("\nPort 8080 of the cluster is available at http://127.0.0.1:{port}/");
    println!("To see a failover, kill a machine:");
    // Without an answer the cluster stays up all the same, to be looked at.
    let listed = fleet.machines().unwrap_or_default();
    for machine in &cluster.machines {
        let console = machine.serial_text();
        let address = fleet::address(&listed, &console).unwrap_or("address unknown");
        println!("  kill -9 {}  # {}, {address}", machine.pid().unwrap_or_default(), machine.name());
    }
    println!("\nThe cluster is running. To use it from another terminal, run in this directory:");
    println!("  export PROA_CONFIG_DIR={}", dir.display());
    for command in ["proactl status", "fleetctl list-services", "etcdctl member list"] {
        println!("  {} {command}", proa.display());
    }
    if !prompt::has_terminal() {
        println!("Press Ctrl-C to stop the cluster.");
        let _ = std::io::stdout().flush();
        while signals::pause(Duration::from_secs(1)) {}
        return Ok(());
    }
    println!(
        "This shell is also set up with all commands and their completion. Type `exit` to stop the \
         cluster.\n"
    );
    let proa = fs::canonicalize(&fleet.proa)?;
    let environment = [
        ("PROA_CONFIG_DIR", dir.display().to_string()),
        ("PROA_DEMO", std::path::absolute(place::demo())?.display().to_string()),
        ("PROA_KEY_FILE", dir.join("key").display().to_string()),
    ];
    let environment = [&environment[..], &OVERRIDES.map(|name| (name, String::new()))].concat();
    Ok(prompt::run(&proa, &environment, dir)?)
}

/// What a reader needs to see why a machine did not come up.
fn print_consoles(cluster: &Cluster) {
    for machine in &cluster.machines {
        let text = machine.serial_text();
        let lines: Vec<_> = text.lines().collect();
        eprintln!("--- the last lines of {}'s console", machine.name());
        // The cause of a panic precedes its stack trace and the next boot.
        let end = lines.iter().position(|it| it.contains("Kernel panic")).map_or(lines.len(), |it| it + 1);
        for line in &lines[end.saturating_sub(15)..end] {
            eprintln!("{}", line.trim_end());
        }
    }
}
