//! Commands that print.

use std::io::{IsTerminal as _, Write, stdout};

use http::Response;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use proa_base::percent::component as encode;
use proa_base::text::{PrintableStream, printable, printable_lines};
use proa_fleet_client::EXIT_STATUS;
use proa_fleet_model::{
    journal::{BadOutput, Output},
    unit_file::UnitFile,
    view::{self, Column, FileColumn, MachineColumn, StateColumn, Style, json},
};

use super::{
    Error,
    args::{Cat, Journal, ListMachines, ListUnitFiles, ListUnits, Status},
    remote::Remote,
    units,
};

pub async fn machines(remote: &Remote, args: &ListMachines) -> Result<(), Error> {
    let style = Style { is_full: args.full, has_no_legend: args.no_legend };
    let fields = args.fields.as_deref().unwrap_or(MachineColumn::DEFAULT);
    // Before fleetd is asked: a column that does not exist is wrong in any cluster.
    view::columns::<MachineColumn>(fields)?;
    if args.json {
        return document(&json::machines(&remote.machines().await?, args.fields.as_deref())?);
    }
    let machines = remote.machines().await?;
    let fields = args.fields.clone().unwrap_or_else(|| view::default_machine_fields(&machines));
    print(&view::list_machines(&machines, &fields, style)?)?;
    if remote.is_open() && !args.no_legend {
        eprintln!(
            "WARNING: Authentication is disabled, so this cluster is open: anyone who can reach its \
             machines has root access. Enable authentication with `proa-key set`."
        );
    }
    Ok(())
}

pub async fn units(remote: &Remote, args: &ListUnits) -> Result<(), Error> {
    let style = Style { is_full: args.full, has_no_legend: args.no_legend };
    let fields = args.fields.as_deref().unwrap_or(StateColumn::DEFAULT);
    view::columns::<StateColumn>(fields)?;
    if args.json {
        return document(&json::units(&remote.states().await?, args.fields.as_deref())?);
    }
    print(&view::list_units(&remote.states().await?, &remote.machines().await?, fields, style)?)
}

pub async fn unit_files(remote: &Remote, args: &ListUnitFiles) -> Result<(), Error> {
    let style = Style { is_full: args.full, has_no_legend: args.no_legend };
    let fields = args.fields.as_deref().unwrap_or(FileColumn::DEFAULT);
    view::columns::<FileColumn>(fields)?;
    if args.json {
        return document(&json::unit_files(&remote.units().await?, args.fields.as_deref())?);
    }
    print(&view::list_unit_files(&remote.units().await?, &remote.machines().await?, fields, style)?)
}

pub async fn cat(remote: &Remote, args: &Cat) -> Result<(), Error> {
    let name = units::name(&args.unit)?;
    let unknown = || Error::Unknown { unit: name.to_string(), hint: "" };
    let unit = remote.unit(name.as_str()).await?.ok_or_else(unknown)?;
    let file = UnitFile::from_options(&unit.options)
        .map_err(|error| Error::Output(format!("Unit {name}: {error}")))?;
    // A pipe or a file gets the exact text.
    if stdout().is_terminal() { print(&printable_lines(&file.text())) } else { print(&file.text()) }
}

pub async fn journal(remote: &Remote, args: &Journal) -> Result<(), Error> {
    let name = units::name(&args.unit)?;
    let query = journal_query(args, args.lines())?;
    let answer = of_unit(name.as_str(), remote.text(name.as_str(), &query).await)?;
    pour(answer).await
}

/// The resource of a unit that has this many recent lines.
pub fn journal_query(args: &Journal, lines: u32) -> Result<String, Error> {
    let output: Output = args.output.parse().map_err(|error: BadOutput| Error::Output(error.to_string()))?;
    let follow = u8::from(args.follow);
    let since = args.since.map(|it| format!("&since-us={it}")).unwrap_or_default();
    Ok(format!("journal?lines={lines}&follow={follow}&output={}{since}", encode(&output.to_string())))
}

/// The exit status is systemctl's: that of the first unit that is not active.
pub async fn status(remote: &Remote, args: &Status) -> Result<u8, Error> {
    if args.units.is_empty() {
        return Err(Error::NoUnits);
    }
    let mut names = Vec::new();
    for word in &args.units {
        if units::is_pattern(word) {
            let matching = units::matching(word, &remote.units().await?)?;
            if matching.is_empty() {
                return Err(Error::NoMatch(word.clone()));
            }
            names.extend(matching);
        } else {
            names.push(units::name(word)?);
        }
    }
    let mut first_bad = 0;
    for (index, name) in names.iter().enumerate() {
        if index > 0 {
            print("\n")?;
        }
        let answer = of_unit(name.as_str(), remote.text(name.as_str(), "status").await)?;
        let code = answer
            .headers()
            .get(EXIT_STATUS)
            .and_then(|value| value.to_str().ok()?.parse().ok())
            .unwrap_or(0);
        pour(answer).await?;
        first_bad = if first_bad == 0 { code } else { first_bad };
    }
    Ok(first_bad)
}

fn of_unit<T>(unit: &str, answer: Result<T, super::remote::Error>) -> Result<T, Error> {
    answer.map_err(|source| Error::OfUnit { unit: unit.to_owned(), source })
}

/// Prints a body as it comes; on a terminal, with its control characters escaped.
async fn pour(answer: Response<Incoming>) -> Result<(), Error> {
    let mut body = answer.into_body();
    let mut terminal = stdout().is_terminal().then(PrintableStream::default);
    while let Some(frame) = body.frame().await {
        let frame = frame.map_err(|error| Error::Output(format!("the response was interrupted: {error}")))?;
        if let Some(bytes) = frame.data_ref() {
            match &mut terminal {
                Some(stream) => print(&stream.push(bytes))?,
                None => write(bytes)?,
            }
        }
    }
    Ok(())
}

/// One line of JSON.
fn document(value: &serde_json::Value) -> Result<(), Error> {
    print(&format!("{}\n", printable(&value.to_string())))
}

fn print(text: &str) -> Result<(), Error> {
    write(text.as_bytes())
}

fn write(bytes: &[u8]) -> Result<(), Error> {
    let mut out = stdout().lock();
    out.write_all(bytes)
        .and_then(|()| out.flush())
        .map_err(|error| Error::Output(format!("cannot write to standard output: {error}")))
}
