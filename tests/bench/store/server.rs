//! Servers under measurement: one or three members of one product, as processes.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use proa_etcd_client::Client;
use proa_etcd_client::api::etcdserverpb::PutRequest;
use proa_test_ports::free_url;

/// Longest wait for a cluster to take its first write; etcd reads all its keys before.
const START_PATIENCE: Duration = Duration::from_secs(300);

/// Between two looks whether something is so: the error of what is measured by [`until`].
const PAUSE: Duration = Duration::from_millis(2);

/// Longest wait for what a load leaves to do.
const REST_PATIENCE: Duration = Duration::from_secs(300);
/// A member is at rest if it takes less than [`REST_PART`] of a processor for so long.
const REST: Duration = Duration::from_millis(150);
const REST_PART: f64 = 0.05;

/// Busy machines are no place to measure; a build alone is a load of two.
const MOST_LOAD: f64 = 0.7;
/// The build before a benchmark counts as load for a minute or two.
const IDLE_WITHIN: Duration = Duration::from_secs(300);

/// What the machine did in the last minute, in processes that wanted to run.
fn load_average() -> f64 {
    let text = std::fs::read_to_string("/proc/loadavg").unwrap_or_default();
    text.split(' ').next().and_then(|word| word.parse().ok()).unwrap_or_default()
}

/// Waits until the machine does little else.
///
/// # Errors
/// How busy it still is after [`IDLE_WITHIN`].
pub fn wait_until_idle() -> Result<(), String> {
    let begun = Instant::now();
    let mut load = load_average();
    if load > MOST_LOAD {
        eprintln!("bench: waiting until the machine is idle (load {load}, at most {MOST_LOAD})");
    }
    while load > MOST_LOAD {
        if begun.elapsed() > IDLE_WITHIN {
            return Err(format!("the machine is busy (load {load}, at most {MOST_LOAD})"));
        }
        std::thread::sleep(Duration::from_secs(1));
        load = load_average();
    }
    Ok(())
}

/// Memory that programs can still get.
pub fn available_memory_bytes() -> u64 {
    kib_of("/proc/meminfo", "MemAvailable:") << 10
}

/// Source: proc(5), a line of `meminfo` or `status`.
fn kib_of(file: &str, name: &str) -> u64 {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.trim().strip_suffix(" kB")?.parse().ok())
        .unwrap_or_default()
}

/// The binary beside this program, or what `PROA_BIN` names.
pub fn ours() -> Product {
    let beside = || std::env::current_exe().expect("a program has a file").with_file_name("proa");
    let program = std::env::var_os("PROA_BIN").map_or_else(beside, PathBuf::from);
    Product { name: "proa".to_owned(), command: vec![program.display().to_string(), "etcd".to_owned()] }
}

/// One product to measure.
#[derive(Clone)]
pub struct Product {
    /// As it stands in the table.
    pub name: String,
    /// The program and what comes before etcd's flags.
    pub command: Vec<String>,
}

/// Running members of one product; they end with this value.
pub struct Servers {
    /// Client URLs, one a member.
    pub urls: Vec<String>,
    /// What each member was started with.
    lines: Vec<Vec<String>>,
    processes: Vec<Child>,
    folder: tempfile::TempDir,
}

/// What the members have used together.
#[derive(Clone, Copy, Default)]
pub struct Usage {
    /// Processor time in seconds, user and system.
    pub cpu_s: f64,
    /// Resident memory in MiB.
    pub resident_mib: f64,
}

impl Servers {
    /// Starts `size` members below `root`, with `words` after the flags that all have,
    /// and waits until a write is taken.
    pub async fn start(product: &Product, size: usize, root: &Path, words: &[String]) -> Self {
        let folder = tempfile::tempdir_in(root).expect("a folder for the data");
        let clients: Vec<String> = (0..size).map(|_| free_url()).collect();
        let peers: Vec<String> = (0..size).map(|_| free_url()).collect();
        let cluster: Vec<String> = peers.iter().enumerate().map(|(n, url)| format!("m{n}={url}")).collect();
        let line = |number: usize| {
            let data_dir = folder.path().join(format!("m{number}"));
            let flags = [
                format!("--name=m{number}"),
                format!("--data-dir={}", data_dir.display()),
                format!("--listen-client-urls={}", clients[number]),
                format!("--advertise-client-urls={}", clients[number]),
                format!("--listen-peer-urls={}", peers[number]),
                format!("--initial-advertise-peer-urls={}", peers[number]),
                format!("--initial-cluster={}", cluster.join(",")),
            ];
            [product.command.as_slice(), &flags, words].concat()
        };
        let lines: Vec<Vec<String>> = (0..size).map(line).collect();
        let processes = lines.iter().enumerate().map(|(number, line)| spawn(&folder, number, line)).collect();
        let servers = Self { urls: clients, lines, processes, folder };
        servers.wait().await;
        servers
    }

    /// Kills a member in the middle of whatever it does, and tells when. A large process takes some tenths of
    /// a second to end, and the others may have a new leader by then.
    pub fn kill(&mut self, number: usize) -> Instant {
        let killed = Instant::now();
        self.processes[number].kill().expect("a process that runs");
        killed
    }

    /// Starts a member again that was killed, as soon as it has ended.
    pub fn restart(&mut self, number: usize) {
        self.processes[number].wait().expect("a child");
        self.processes[number] = spawn(&self.folder, number, &self.lines[number]);
    }

    /// Stops the members: they take no processor time until they [`Self::go_on`].
    pub fn stop(&self) {
        self.signal(libc::SIGSTOP);
    }

    /// Lets stopped members run again.
    pub fn go_on(&self) {
        self.signal(libc::SIGCONT);
    }

    fn signal(&self, signal: libc::c_int) {
        for process in &self.processes {
            // SAFETY: the call takes numbers only; a child keeps its id until it is waited for.
            let failed = unsafe { libc::kill(process.id().cast_signed(), signal) } != 0;
            assert!(!failed, "a signal to a member: {}", std::io::Error::last_os_error());
        }
    }

    /// Waits until each member takes a write.
    pub async fn wait(&self) {
        for url in &self.urls {
            let client = Client::connect(std::slice::from_ref(url)).expect("a URL made here");
            let first = PutRequest { key: "warm".into(), ..PutRequest::default() };
            let takes_it = async || client.put(first.clone()).await.is_ok();
            until(&format!("a write at {url}"), START_PATIENCE, takes_it).await;
        }
    }

    /// What the members have used until now.
    pub fn usage(&self) -> Usage {
        self.processes.iter().map(|process| usage(process.id())).fold(Usage::default(), |sum, one| Usage {
            cpu_s: sum.cpu_s + one.cpu_s,
            resident_mib: sum.resident_mib + one.resident_mib,
        })
    }
}

/// Waits until `is_so`, which is asked again and again.
///
/// # Panics
/// After `patience`, for want of `what`.
pub async fn until(what: &str, patience: Duration, is_so: impl AsyncFn() -> bool) {
    let begun = Instant::now();
    while !is_so().await {
        assert!(begun.elapsed() < patience, "waited {patience:?} for {what}");
        tokio::time::sleep(PAUSE).await;
    }
}

fn spawn(folder: &tempfile::TempDir, number: usize, line: &[String]) -> Child {
    let log = File::options().create(true).append(true).open(folder.path().join(format!("m{number}.log")));
    Command::new(&line[0])
        .args(&line[1..])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log.expect("a log file"))
        .spawn()
        .expect("the product starts")
}

impl Servers {
    /// Where the members have their data.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Waits until the members have done what a load leaves to do, such as merging files.
    pub async fn rest(&self) {
        let is_at_rest = async || {
            let before = self.usage().cpu_s;
            tokio::time::sleep(REST).await;
            self.usage().cpu_s - before < REST_PART * REST.as_secs_f64() * self.urls.len() as f64
        };
        until("members at rest", REST_PATIENCE, is_at_rest).await;
    }

    /// Reads all files of the members, so that they are in the page cache: the kernel may have
    /// taken its memory back while other stores had their turns.
    pub fn read_files(&self) {
        self.with_files(|mut file| std::io::copy(&mut file, &mut std::io::sink()).map(drop));
    }

    /// Leaves nothing of their files to be written while another product waits for the disk.
    pub fn sync_files(&self) {
        self.with_files(|file| file.sync_data());
    }

    fn with_files(&self, work: impl Fn(File) -> std::io::Result<()>) {
        let open = self.processes.iter().map(|process| PathBuf::from(format!("/proc/{}/fd", process.id())));
        let mut folders: Vec<_> = open.chain([self.folder().to_owned()]).collect();
        while let Some(folder) = folders.pop() {
            for entry in std::fs::read_dir(folder).into_iter().flatten().flatten() {
                let path = entry.path();
                // Some files have no name, and are found as open ones alone.
                let is_file = path.metadata().is_ok_and(|metadata| metadata.is_file());
                if path.is_dir() {
                    folders.push(path);
                } else if is_file {
                    // One that is removed meanwhile is none that is needed.
                    let _ = File::open(path).and_then(&work);
                }
            }
        }
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in &mut self.processes {
            // It may have ended by itself.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

/// Nothing of a process that has ended.
pub fn usage(pid: u32) -> Usage {
    let (mut clock, mut time) = (0, libc::timespec { tv_sec: 0, tv_nsec: 0 });
    // SAFETY: both pointers live through the calls.
    unsafe {
        if libc::clock_getcpuclockid(pid.cast_signed(), &raw mut clock) == 0 {
            libc::clock_gettime(clock, &raw mut time);
        }
    }
    let resident_kib = kib_of(&format!("/proc/{pid}/status"), "VmRSS:");
    Usage {
        cpu_s: time.tv_sec as f64 + time.tv_nsec as f64 / 1e9,
        resident_mib: resident_kib as f64 / 1024.0,
    }
}
