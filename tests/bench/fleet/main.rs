//! Measures fleet with simulated machines. `docs/performance.md` describes the method.

mod cluster;
mod daemons;
mod machine;
mod probes;
mod report;
#[allow(dead_code, clippy::unwrap_used, reason = "shared with the tests of OS updates")]
#[path = "../../update/rollout_simulation/world.rs"]
mod rollout;
mod scenarios;
#[allow(dead_code, reason = "shared with the store's benchmark")]
#[path = "../store/server.rs"]
mod server;

use std::{
    fs::File,
    io::Write,
    os::unix::fs::OpenOptionsExt,
    path::PathBuf,
    process::{Command, ExitCode},
};

use cluster::Cluster;
use report::Report;

/// The agents use the same allocator as in production.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

type Result<T = ()> = std::result::Result<T, Box<dyn std::error::Error>>;

/// With one thread per core, the store's many threads would starve the machines until their leases expire.
const THREADS: usize = 16;
const ROWS: &str = "submit,one,idle,lists,queries,loss,failover,outage,rollout";

/// Measure fleet with the proa binary beside this one, or the one in PROA_BIN. Fails if a limit is exceeded.
#[derive(argh::FromArgs)]
struct Args {
    /// comma-separated cluster sizes, each a multiple of 20 (default: 100,1000)
    #[argh(option, default = r#""100,1000".to_owned()"#)]
    machines: String,
    /// comma-separated rows: submit (always measured), one, idle, lists, queries, loss, failover, outage, rollout
    #[argh(option, default = "ROWS.to_owned()")]
    only: String,
    /// let the simulated machines campaign for the engine's lease too
    #[argh(switch)]
    all_candidates: bool,
    /// leave out the load of netd, proad and locksmithd, to measure the scheduler with more machines
    #[argh(switch)]
    only_fleetd: bool,
    /// another proa binary for the store's members
    #[argh(option)]
    store: Option<String>,
    /// directory for the store's data (default: /var/tmp)
    #[argh(option, default = r#""/var/tmp".into()"#)]
    data: PathBuf,
    /// file for the plots
    #[argh(option)]
    svg: Option<PathBuf>,
}

fn main() -> ExitCode {
    let Err(error) = run(argh::from_env()) else { return ExitCode::SUCCESS };
    eprintln!("bench-fleet: {error}");
    ExitCode::FAILURE
}

fn run(mut args: Args) -> Result {
    if let Some(row) = args.only.split(',').find(|row| !ROWS.split(',').any(|known| known == *row)) {
        return Err(format!("unknown row {row:?}; expected some of {ROWS}").into());
    }
    let size = |text: &str| {
        text.parse().ok().filter(|size: &usize| (20..=10_000).contains(size) && size.is_multiple_of(20))
    };
    let sizes: Option<Vec<usize>> = args.machines.split(',').map(size).collect();
    let sizes = sizes.ok_or("--machines: expected multiples of 20 up to 10000")?;
    args.data = args.data.canonicalize().map_err(|error| format!("--data: {error}"))?;
    raise_file_limit();
    let _key = generate_key()?;
    let mut report = Report::default();
    let result = sizes.into_iter().try_for_each(|size| {
        tokio::runtime::Builder::new_multi_thread().worker_threads(THREADS).enable_all().build()?.block_on(
            async {
                tokio::select! {
                result = measure(size, &args, &mut report) => result,
                _ = tokio::signal::ctrl_c() => Err("interrupted".into()),
                }
            },
        )
    });
    print!("{}", report.table());
    if let Some(path) = &args.svg {
        std::fs::write(path, report.svg())?;
    }
    match report.misses().as_slice() {
        [] => result,
        misses => result.and(Err(format!("over the limit: {}", misses.join("; ")).into())),
    }
}

async fn measure(size: usize, args: &Args, report: &mut Report) -> Result {
    report.begin(size);
    let cluster = &mut Cluster::start(size, args).await?;
    scenarios::submit(cluster, report).await?;
    for row in ROWS.split(',').skip(1).filter(|row| args.only.split(',').any(|wanted| wanted == *row)) {
        match row {
            "one" => scenarios::one(cluster, report).await?,
            "idle" => scenarios::idle(cluster, report).await,
            "lists" => scenarios::lists(cluster, report).await?,
            "queries" => scenarios::queries(cluster, report).await?,
            "loss" => scenarios::loss(cluster, report).await?,
            "failover" => scenarios::failover(cluster, report).await?,
            "outage" => scenarios::outage(cluster, report).await?,
            "rollout" => scenarios::os_rollout(size, report),
            other => return Err(format!("unknown row {other}").into()),
        }
    }
    Ok(())
}

/// Gives a new cluster key to this process and its children, which then use TLS.
fn generate_key() -> Result<tempfile::TempDir> {
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("key");
    let output = Command::new(&server::ours().command[0]).args(["proa-key", "generate"]).output()?;
    if !output.status.success() {
        return Err(format!("proa-key generate: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    File::options().write(true).create_new(true).mode(0o600).open(&file)?.write_all(&output.stdout)?;
    // SAFETY: no other thread exists yet.
    unsafe { std::env::set_var("PROA_KEY_FILE", file) };
    Ok(directory)
}

/// Each daemon has a connection to its member, and one to each of the others after an outage.
fn raise_file_limit() {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the pointer is valid during both calls.
    unsafe {
        if libc::getrlimit(libc::RLIMIT_NOFILE, &raw mut limit) == 0 {
            limit.rlim_cur = limit.rlim_max;
            libc::setrlimit(libc::RLIMIT_NOFILE, &raw const limit);
        }
    }
}
