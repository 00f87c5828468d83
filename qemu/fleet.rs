//! Calls this host's `fleetctl` against a machine of the cluster.

use std::{
    io,
    path::PathBuf,
    process::{Child, Command, Output, Stdio},
};

/// `fleetctl` with an endpoint.
pub struct Fleet {
    /// The one binary.
    pub proa: PathBuf,
    /// `http://127.0.0.1:PORT` of a machine's fleetd.
    pub endpoint: String,
    /// The file of somebody who may command the cluster, if a key closes it.
    pub identity: Option<PathBuf>,
}

impl Fleet {
    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.proa);
        command.arg("fleetctl").arg(format!("--endpoint={}", self.endpoint)).args(arguments);
        if let Some(file) = &self.identity {
            command.env("PROA_IDENTITY", file);
        }
        command.stdin(Stdio::null());
        command
    }

    /// Runs it and returns what it printed.
    ///
    /// # Errors
    /// Its last line of error output, or that it could not be run.
    pub fn ask(&self, arguments: &[&str]) -> Result<String, String> {
        answer(self.command(arguments).output())
    }

    /// Prints the command as a user would type it, runs it, and lets it print.
    ///
    /// # Errors
    /// That it failed; it has said why.
    pub fn show(&self, arguments: &[&str]) -> Result<(), String> {
        match self.spawn(arguments).and_then(|mut child| child.wait()) {
            Ok(status) if status.success() => Ok(()),
            Ok(status) => Err(format!("fleetctl {}: {status}", arguments.join(" "))),
            Err(error) => Err(format!("{}: {error}", self.proa.display())),
        }
    }

    /// Like [`Self::show`], without waiting.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn spawn(&self, arguments: &[&str]) -> io::Result<Child> {
        println!("\n$ fleetctl {}", arguments.join(" "));
        self.command(arguments).spawn()
    }

    /// The machines that the cluster knows, as one line each.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub fn machines(&self) -> Result<Vec<String>, String> {
        Ok(lines(&self.ask(&["list-machines", "--no-legend"])?))
    }

    /// The line of `list-units` about one unit: its machine and its states.
    ///
    /// # Errors
    /// As [`Self::ask`].
    pub fn unit(&self, name: &str) -> Result<Option<String>, String> {
        let units = lines(&self.ask(&["list-units", "--no-legend"])?);
        Ok(units.into_iter().find(|line| line.split_whitespace().next() == Some(name)))
    }
}

/// The address in the line of `list-machines` about the machine that wrote `console`, where it has said
/// its name: `proa-` and the beginning of its id. Neither follows from the order of the machines here.
pub fn address<'a>(listed: &'a [String], console: &str) -> Option<&'a str> {
    listed.iter().find_map(|line| {
        let mut words = line.split_whitespace();
        let id = words.next()?.trim_end_matches('.');
        console.contains(&format!("proa-{id}")).then(|| words.next()).flatten()
    })
}

fn lines(text: &str) -> Vec<String> {
    text.lines().filter(|line| !line.trim().is_empty()).map(str::to_owned).collect()
}

fn answer(output: io::Result<Output>) -> Result<String, String> {
    let output = output.map_err(|error| error.to_string())?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let words = String::from_utf8_lossy(&output.stderr);
    Err(words.lines().last().map_or_else(|| output.status.to_string(), str::to_owned))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_machine_is_known_by_the_name_on_its_console() {
        let listed = ["005f3914...\t10.77.0.2\t-", "053009aa...\t10.77.0.4\tregion=eu"].map(str::to_owned);
        let cases = [
            ("proa-053009aa login: ", Some("10.77.0.4")),
            ("[    9.1] Hostname set to <proa-005f3914>.", Some("10.77.0.2")),
            ("proa-ed20cf7d login: ", None),
            ("", None),
        ];
        for (console, want) in cases {
            assert_eq!(address(&listed, console), want, "{console}");
        }
    }
}
