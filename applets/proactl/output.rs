//! Tables, JSON, and the output of commands on several machines.

use proa_base::text::printable;
use proa_machine_api::route::{Json, Route, Stream};
use proa_machine_api::{Result, inventory::Machine};
use proa_machine_client::{Cluster, observe, say};
use serde::Serialize;

pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    let rows = rows
        .into_iter()
        .map(|row| row.map(|cell| if cell.is_empty() { "-".into() } else { printable(&cell).into_owned() }));
    let rows: Vec<[String; N]> = [header.map(str::to_owned)].into_iter().chain(rows).collect();
    let widths: [usize; N] =
        std::array::from_fn(|column| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0));
    for row in rows {
        let cells = row
            .into_iter()
            .zip(widths)
            .map(|(cell, width)| format!("{cell}{}", " ".repeat(width + 2 - cell.chars().count())));
        println!("{}", cells.collect::<String>().trim_end());
    }
}

pub fn json(value: &impl Serialize) -> Result {
    say(serde_json::to_string_pretty(value)?);
    Ok(())
}

pub fn warn(message: impl ToString) {
    eprintln!("proactl: {}", printable(&message.to_string()));
}

/// Prints lines, after the machine's name if there are several machines.
pub fn printer(machine: &Machine, all: &[Machine]) -> impl Fn(&str) + use<> {
    let prefix = if all.len() > 1 { format!("{}: ", machine.name) } else { String::new() };
    move |line| say(format!("{prefix}{line}"))
}

pub fn exit_status(machine: &Machine, status: u8) -> Result {
    if status == 0 { Ok(()) } else { Err(format!("{}: exit status {status}", machine.name).into()) }
}

/// Prints all errors except the last one, which it returns.
pub fn all_succeeded(results: impl IntoIterator<Item = Result>) -> Result {
    let mut errors: Vec<_> = results.into_iter().filter_map(Result::err).collect();
    errors.dedup_by(|a, b| a.message == b.message);
    let last = errors.pop();
    errors.into_iter().for_each(warn);
    last.map_or(Ok(()), Err)
}

pub async fn run_on_all<T: Serialize>(
    cluster: &Cluster,
    machines: &[Machine],
    route: Route<Json<T>, Stream>,
    request: &T,
) -> Result {
    let runs = machines.iter().map(|it| async move {
        exit_status(it, cluster.on(it).run(route, request, printer(it, machines)).await?)
    });
    all_succeeded(observe::gather(runs.collect()).await)
}
