//! Forwards the journal to a syslog collector.

use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use proa_admin_model::logs::syslog;
use proa_etcd_api::url::{self, Url};
use proa_fleet_model::journal::NAMESPACE;
use proa_machine_api::Result;
use proa_machine_host::system;
use proa_transport::tls::{ClientTls, Stream, TlsFiles};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::net::UdpSocket;
use tokio::process::{Child, ChildStdout};
use tokio::time::timeout;

use crate::daemon::Daemon;

/// Each journal's namespace, and the file of its cursor. Following both at once would skip an entry that is written
/// after a later one of the other.
const JOURNALS: [(&str, &str); 2] =
    [("", "/var/lib/proa/log-cursor"), (NAMESPACE, "/var/lib/proa/service-log-cursor")];
/// It is on the disk, because journald starts first, and would delete logs above its default size.
const SIZE_FILE: &str = "/etc/systemd/journald@services.conf.d/size.conf";
/// After a crash, the entries of at most this period are sent again.
const CURSOR_INTERVAL: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const NETWORK_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Collector {
    url: Url,
    is_udp: bool,
}

impl Collector {
    pub fn parse(text: &str) -> Option<Self> {
        let (scheme, address) =
            text.split_once("://").filter(|(scheme, _)| ["udp", "tcp", "tls"].contains(scheme))?;
        let url = Url { encrypted: scheme == "tls", ..url::parse(&format!("http://{address}")).ok()? };
        Some(Self { url, is_udp: scheme == "udp" })
    }

    async fn connect(&self, daemon: &Daemon) -> Result<Connection> {
        if let Some(there) = self.url.address.tcp().filter(|_| self.is_udp) {
            let address = *proa_transport::host::lookup(&there.host, there.port)
                .await?
                .first()
                .ok_or("the host has no address")?;
            let socket = socket2::Socket::new(
                socket2::Domain::for_address(address),
                socket2::Type::DGRAM.nonblocking(),
                None,
            )?;
            socket.connect(&address.into())?;
            return Ok(Connection::Datagram(UdpSocket::from_std(socket.into())?));
        }
        let files = TlsFiles {
            trusted_ca: daemon.settings.given("log-ca-file").map(Into::into),
            ..TlsFiles::default()
        };
        let tls = self.url.encrypted.then(|| ClientTls::new(files)).transpose()?;
        Ok(Connection::Stream(proa_transport::reach(&self.url, tls.as_ref()).await?))
    }
}

enum Connection {
    Datagram(UdpSocket),
    Stream(Stream<proa_transport::Socket>),
}

impl Connection {
    /// RFC 5425 requires octet counting over TLS. Over TCP, more collectors accept line breaks.
    async fn send(&mut self, message: &str) -> std::io::Result<()> {
        let (stream, framed) = match self {
            Self::Datagram(socket) => return socket.send(message.as_bytes()).await.map(drop),
            Self::Stream(stream @ Stream::Tls(_)) => (stream, format!("{} {message}", message.len())),
            Self::Stream(stream) => (stream, format!("{message}\n")),
        };
        stream.write_all(framed.as_bytes()).await?;
        stream.flush().await
    }

    /// Waits until the collector disconnects. Otherwise the next message would be lost.
    async fn closed(&mut self) {
        match self {
            Self::Datagram(_) => std::future::pending().await,
            Self::Stream(stream) => while stream.read_u8().await.is_ok() {},
        }
    }
}

/// Applies `log-size`, and forwards all entries.
pub async fn run(daemon: Arc<Daemon>) {
    if let Err(error) = apply_size(daemon.settings.get("log-size")).await {
        tracing::warn!("cannot apply log-size: {error}");
    }
    forward(&daemon).await;
}

async fn apply_size(size: &str) -> Result {
    // journald would otherwise stop at 100 files of 128 MiB.
    let text = if size.is_empty() {
        String::new()
    } else {
        format!("[Journal]\nSystemMaxUse={size}\nSystemMaxFiles=100000\n")
    };
    if system::read(SIZE_FILE).trim() != text.trim() {
        system::blocking(move || {
            std::fs::create_dir_all(std::path::Path::new(SIZE_FILE).parent().expect("it is in a directory"))?;
            Ok(proa_base::file::replace(SIZE_FILE.as_ref(), text.as_bytes())?)
        })
        .await?;
        system::systemctl(&format!("try-restart systemd-journald@{NAMESPACE}.service")).await?;
    }
    Ok(())
}

/// The journals are the buffer while the collector is down.
async fn forward(daemon: &Daemon) {
    let target = daemon.settings.get("log-forward");
    let Some(collector) = Collector::parse(target) else { return };
    let (mut cursors, mut last_error) = (JOURNALS.map(|it| system::load(it.1)), String::new());
    loop {
        if let Err(error) = forward_once(daemon, &collector, &mut cursors).await {
            proa_metrics::add("proad_log_errors_total", "Failed connections to the log collector.", 1);
            if std::mem::replace(&mut last_error, error.to_string()) != error.message {
                tracing::warn!("cannot forward logs to {target}, retrying: {error}");
            }
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn follow(namespace: &str, cursor: Option<&str>) -> Result<(Child, Lines<BufReader<ChildStdout>>)> {
    let mut command = system::command(&["journalctl", "--output=json", "--all", "--follow", "--no-tail"]);
    command.arg(format!("--namespace={namespace}"));
    command
        .args(cursor.iter().flat_map(|cursor| ["--boot=all".to_owned(), format!("--after-cursor={cursor}")]));
    let mut child = command.stderr(Stdio::null()).spawn()?;
    let lines = BufReader::new(child.stdout.take().expect("the output is piped")).lines();
    Ok((child, lines))
}

/// Sends both journals over one connection, because a simple collector accepts no second one.
async fn forward_once(daemon: &Daemon, collector: &Collector, cursors: &mut [Option<String>; 2]) -> Result {
    let mut connection = timeout(NETWORK_TIMEOUT, collector.connect(daemon)).await??;
    let [daemons, services] = [0, 1].map(|it| follow(JOURNALS[it].0, cursors[it].as_deref()));
    let (mut daemons, mut services) = (daemons?, services?);
    let (mut saved, mut save_at) = (cursors.clone(), Instant::now());
    loop {
        let (index, line) = tokio::select! {
            biased;
            () = connection.closed() => return Err("the collector closed the connection".into()),
            () = tokio::time::sleep_until(save_at.into()), if saved != *cursors => {
                for index in [0, 1].into_iter().filter(|it| saved[*it] != cursors[*it]) {
                    // Logs matter most when the disk is full or hung.
                    let _ = system::probe(system::save(JOURNALS[index].1, &cursors[index])).await;
                }
                (saved, save_at) = (cursors.clone(), Instant::now() + CURSOR_INTERVAL);
                continue;
            }
            line = daemons.1.next_line() => (0, line),
            line = services.1.next_line() => (1, line),
        };
        let entry: Value = serde_json::from_str(&line?.ok_or("journalctl exited")?)?;
        timeout(NETWORK_TIMEOUT, connection.send(&syslog(&entry))).await??;
        proa_metrics::add("proad_log_entries_total", "Journal entries sent to the log collector.", 1);
        cursors[index] = entry["__CURSOR"].as_str().map(str::to_owned);
    }
}
