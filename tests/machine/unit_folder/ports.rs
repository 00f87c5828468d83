//! Ports on which somebody waits for a container to answer.

use super::{Folder, Unit, path_in_registry, plausible};
use std::collections::{BTreeMap, BTreeSet};

/// Programs that are told a host, and then a port.
const DIALERS: &[&str] = &["nc", "ncat", "netcat", "telnet"];

impl Folder {
    /// The ports on which containers answer, by the paths of their images in a registry: what
    /// units publish, and what they wait for.
    pub fn ports(&self) -> BTreeMap<String, BTreeSet<u16>> {
        let mut ports: BTreeMap<String, BTreeSet<u16>> = BTreeMap::new();
        for unit in self.units.iter().filter(|unit| unit.runs_container()) {
            let of_unit: BTreeSet<u16> = unit.published_ports().chain(unit.awaited_ports()).collect();
            for run in unit.runs(&["ExecStartPre", "ExecStart", "ExecStartPost"]) {
                // One that the machine has to find out is the plausible one.
                let image =
                    if run.image.starts_with('$') { plausible("image", 0) } else { run.image.to_owned() };
                ports.entry(path_in_registry(&image)).or_default().extend(&of_unit);
            }
        }
        ports
    }
}

impl Unit {
    /// The container's side of `-p 8080:80/tcp`.
    fn published_ports(&self) -> impl Iterator<Item = u16> {
        let values = self.options("publish").chain(self.options("p"));
        values.filter_map(|value| value.rsplit(':').next()?.trim_end_matches("/tcp").parse().ok())
    }

    /// The ports of `ncat HOST PORT` and `http://HOST:PORT/` in what is to succeed after the start.
    fn awaited_ports(&self) -> impl Iterator<Item = u16> {
        self.values(&["ExecStartPost"]).flat_map(|line| {
            let words: Vec<&str> = line.split_whitespace().collect();
            let dialed = words.windows(3).filter(|three| DIALERS.contains(&three[0])).map(|three| three[2]);
            let asked = words.iter().filter(|word| word.contains("http://"));
            let asked = asked.filter_map(|word| word.rsplit(':').next()?.split('/').next());
            dialed.chain(asked).filter_map(|port| port.parse().ok()).collect::<Vec<u16>>()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::path::Path;

    #[test]
    fn ports_are_those_inside() {
        let text = "[Service]\nExecStart=/usr/bin/docker run -p ${IP}:8080:80 --publish=53:53/udp a/web:${TAG}\n\
                    ExecStartPost=/bin/sh -c 'until ncat $IP 9092 </dev/null; do sleep 1; done'\n\
                    ExecStartPost=/usr/bin/curl http://127.0.0.1:9200/_health\n";
        let units = vec![Unit::read(Path::new("web.service"), text, "1")];
        let ports = Folder::new("folder", units).ports();
        assert_eq!(ports["a/web"], BTreeSet::from([80, 9092, 9200]));
    }
}
