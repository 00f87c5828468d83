//! The archive for a bug report. It has no unit files, application logs, store values or user files.

use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use flate2::{Compression, write::GzEncoder};
use proa_admin_model::logs::{DAEMONS, Query};
use proa_admin_model::{config::Entry, doctor::diagnose, redact::redact, routes};
use proa_machine_api::route::{Json, Route, Stream};
use proa_machine_api::{About, Result, inventory::Machine, task::Task};
use proa_machine_client::{Cluster, Peer, now_unix_ms, observe};
use serde::Serialize;
use serde_json::Value;

use crate::diagnosis;

const LOG_LINES: Option<u32> = Some(5000);

/// Writes a gzipped tar file with the cluster's state, and the logs and settings of some machines.
///
/// # Errors
/// The file exists or cannot be written. A machine that does not respond is noted in the archive.
pub async fn write(cluster: &Cluster, machines: &[Machine], path: &Path) -> Result {
    let observation = diagnosis::everything(cluster).await?.value;
    let file = File::options().write(true).create_new(true).mode(0o600).open(path).about(path.display())?;
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    let mut add = |name: &str, text: String| {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(now_unix_ms() / 1000);
        archive
            .append_data(&mut header, format!("proa-support/{name}"), text.as_bytes())
            .about(path.display())
    };
    add("version.txt", proa_base::version::line("proactl") + "\n")?;
    add("doctor.json", json(&diagnose(&observation))?)?;
    add("cluster.json", json(&observation)?)?;
    let mut alive = observe::alive(&observation.machines);
    alive.retain(|machine| machines.iter().any(|it| it.id == machine.id));
    for batch in alive.chunks(observe::CONCURRENCY) {
        for (machine, files) in
            batch.iter().zip(observe::gather(batch.iter().map(|it| collect(cluster.on(it))).collect()).await)
        {
            for (name, text) in files {
                add(
                    &format!("{}/{name}", machine.name),
                    redact(&text.unwrap_or_else(|error| error.message)),
                )?;
            }
        }
    }
    archive.into_inner().and_then(GzEncoder::finish).and_then(|file| file.sync_all()).about(path.display())
}

fn json(value: &impl Serialize) -> Result<String> {
    fn clean(value: &mut Value) {
        match value {
            Value::String(text) => *text = redact(text),
            Value::Array(items) => items.iter_mut().for_each(clean),
            Value::Object(fields) => fields.values_mut().for_each(clean),
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }
    let mut value = serde_json::to_value(value)?;
    clean(&mut value);
    Ok(serde_json::to_string_pretty(&value)?)
}

async fn collect(peer: Peer<'_>) -> [(&'static str, Result<String>); 4] {
    let daemons = Query { units: DAEMONS.map(str::to_owned).into(), lines: LOG_LINES, ..Query::default() };
    let line = |it: Entry| match it.name.starts_with("systemd.") {
        // These can set variables and credentials.
        true => format!("{}  ({})\n", it.name, it.source),
        false => format!("{}={:?}  ({})\n", it.name, it.value, it.source),
    };
    [
        ("settings.txt", peer.get(routes::CONFIG, "").await.map(|all| all.into_iter().map(line).collect())),
        ("system.txt", output(peer, routes::TASK, &Task::Describe).await),
        ("daemons.log", output(peer, routes::LOGS, &daemons).await),
        (
            "kernel.log",
            output(peer, routes::LOGS, &Query { kernel: true, lines: LOG_LINES, ..Query::default() }).await,
        ),
    ]
}

async fn output<T: Serialize>(peer: Peer<'_>, route: Route<Json<T>, Stream>, request: &T) -> Result<String> {
    let mut text = String::new();
    peer.run(route, request, |line| text.extend([line, "\n"])).await?;
    Ok(text)
}
