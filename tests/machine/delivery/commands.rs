//! The time of each everyday command: beside podman, and on inputs of two sizes. `PROA_ROWS` selects some of the tables.

use super::benchmark::seconds;
use crate::site::Site;

const ROUNDS: usize = 5;
const MAX_RUN_RATIO: f64 = 1.5;
const MAX_EDIT_RATIO: f64 = 2.0;
/// A larger growth from one input to ten times that is worse than linear.
const MAX_GROWTH: f64 = 12.0;
const SERVICE: &str =
    "init: true, command: [sh, -c, 'seq 20; exec httpd -f -h /bin'], deploy: {update_config: {monitor: 0s}}";
const IMAGE: &str = "image: bb, pull_policy: never";

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_by(f64::total_cmp);
    times[times.len() / 2]
}

struct Bench {
    site: Site,
    misses: Vec<String>,
}

impl Bench {
    fn time(&self, project: &str, command: &str) -> f64 {
        seconds(|| drop(self.site.operator.run(&format!("cd {project}; {{ {command}; }} >/dev/null 2>&1"))))
    }

    fn project(&self, name: &str, compose: &str) {
        self.site.operator.run(&format!("mkdir {name}"));
        self.site.operator.write(&format!("{name}/compose.yaml"), compose);
    }

    fn row(&mut self, name: &str, [first, second]: [f64; 2], limit: Option<f64>) {
        let ratio = second / first;
        println!("| `{name}` | {first:.2} | {second:.2} | {ratio:.1} |");
        if let Some(limit) = limit.filter(|limit| ratio > *limit) {
            self.misses.push(format!("{name}: {ratio:.1} times, expected at most {limit}"));
        }
    }

    fn beside_podman(&mut self) {
        self.project("shop", &format!("services: {{web: {{{IMAGE}, {SERVICE}}}}}"));
        // podman's default limits can be higher than the host allows.
        let run = "podman run --ulimit nofile=1024:1024 --ulimit nproc=4096:4096 --init";
        #[rustfmt::skip]
        let rows = [
            ("up",                format!("{run} -d --name peer bb sh -c 'seq 20; exec httpd -f -h /bin'"), None),
            ("ps",                "podman ps".to_owned(),                 None),
            ("logs web",          "podman logs peer".to_owned(),          None),
            ("exec web true",     "podman exec peer true".to_owned(),     None),
            ("cp web:/bin/busybox .", "podman cp peer:/bin/busybox /tmp".to_owned(), None),
            ("run --rm web true", format!("{run} --rm bb true"),          Some(MAX_RUN_RATIO)),
            ("restart web",       "podman restart peer".to_owned(),       None),
            ("stop web",          "podman stop peer".to_owned(),          None),
            ("start web",         "podman start peer".to_owned(),         None),
            ("down",              "podman rm -f peer".to_owned(),         None),
        ];
        let mut times = vec![[Vec::new(), Vec::new()]; rows.len()];
        for _ in 0..ROUNDS {
            for ((own, peer, _), [peer_times, own_times]) in rows.iter().zip(&mut times) {
                peer_times.push(seconds(|| drop(self.site.machines[0].ask(peer))));
                own_times.push(self.time("shop", &format!("fleetctl {own}")));
                // The cluster removes a run's job after the command has returned.
                self.site
                    .operator
                    .wait_for("fleetctl ps -a | grep -q -- -run- || echo removed", &["removed"]);
            }
        }
        println!("| Command | podman (s) | Proa (s) | Ratio |");
        rows.iter()
            .zip(times)
            .for_each(|((name, _, limit), times)| self.row(name, times.map(median), *limit));
    }

    /// Times each command once in each project, or several times if it only reads.
    fn growth(&mut self, title: &str, projects: [&str; 2], commands: &[(&str, usize, f64)]) {
        let time = |project| {
            let rounds = |(command, rounds, _): &(&str, usize, f64)| {
                median(Vec::from_iter((0..*rounds).map(|_| self.time(project, command))))
            };
            Vec::from_iter(commands.iter().map(rounds))
        };
        let [small, large] = projects.map(time);
        println!("| {title} | Small (s) | Large (s) | Ratio |");
        for (index, (command, _, limit)) in commands.iter().enumerate() {
            self.row(command, [small[index], large[index]], Some(*limit));
        }
    }

    fn services(&mut self) {
        for count in [10, 100] {
            let service = |it| {
                format!(
                    "  web{it}: {{{IMAGE}, {SERVICE}, x-proa: {{routes: [{{url: 'http://web{it}.example.com', port: 80}}]}}}}\n"
                )
            };
            self.project(
                &format!("s{count}"),
                &format!("services:\n{}", String::from_iter((0..count).map(service))),
            );
        }
        let reads = [
            "fleetctl up",
            "fleetctl verify compose.yaml",
            "fleetctl ps",
            "fleetctl logs -n 5",
            "fleetctl logs",
            "fleetctl events --since 1h --until 0s",
            "fleetctl list-routes",
            "fleetctl list-units",
            "proactl status",
            "proactl doctor || true",
        ];
        let mut commands = vec![("fleetctl up", 1, MAX_GROWTH)];
        commands.extend(reads.map(|it| (it, ROUNDS, MAX_GROWTH)));
        commands.push(("fleetctl down", 1, MAX_GROWTH));
        self.growth("10 and 100 services", ["s10", "s100"], &commands);
    }

    fn volumes(&mut self) {
        for count in [10, 100] {
            let mounts = |service: usize| {
                Vec::from_iter((0..10).map(|it| format!("'v{service}{it}:/v{it}'"))).join(", ")
            };
            let service = |it| format!("  web{it}: {{{IMAGE}, {SERVICE}, volumes: [{}]}}\n", mounts(it));
            let volumes = String::from_iter((0..count).map(|it| format!("  v{it:02}:\n")));
            self.project(
                &format!("v{count}"),
                &format!("services:\n{}volumes:\n{volumes}", String::from_iter((0..count / 10).map(service))),
            );
        }
        let commands = [("fleetctl up", 1), ("fleetctl list-volumes", ROUNDS), ("fleetctl down -v -y", 1)];
        self.growth(
            "10 and 100 volumes",
            ["v10", "v100"],
            &commands.map(|(it, rounds)| (it, rounds, MAX_GROWTH)),
        );
    }

    fn files(&mut self) {
        for count in [2_000, 20_000] {
            let name = format!("f{count}");
            self.project(&name, &format!("services: {{web: {{build: ., {SERVICE}}}}}"));
            self.site.operator.write(&format!("{name}/Dockerfile"), "FROM bb\nCOPY src /app\n");
            for directory in 0..count / 100 {
                let files = "seq $directory 99999 | head -c 100000 | split -b 1000";
                self.site.operator.run(&format!(
                    "directory={directory}; mkdir -p {name}/src/$directory; cd {name}/src/$directory; {files}"
                ));
            }
        }
        let commands = [
            ("fleetctl up", 1, MAX_GROWTH),
            ("fleetctl up", ROUNDS, MAX_GROWTH),
            ("date +%N >src/0/xaa; fleetctl up", 3, MAX_EDIT_RATIO),
            ("fleetctl down", 1, MAX_GROWTH),
        ];
        self.growth("2,000 and 20,000 files", ["f2000", "f20000"], &commands);
    }
}

#[test]
#[ignore = "a benchmark: make bench-commands"]
fn commands_keep_up_with_podman_and_with_their_input() {
    let Some(site) = Site::start_with(3, "network.acme-directory=off") else { return };
    let mut bench = Bench { site, misses: Vec::new() };
    let selection = std::env::var("PROA_ROWS").unwrap_or_default();
    let tables: [(_, fn(&mut Bench)); 4] = [
        ("podman", Bench::beside_podman),
        ("services", Bench::services),
        ("volumes", Bench::volumes),
        ("files", Bench::files),
    ];
    let is_selected = |name| selection.is_empty() || selection.split(',').any(|it| it == name);
    let selected = Vec::from_iter(tables.iter().filter(|it| is_selected(it.0)));
    assert!(!selected.is_empty(), "PROA_ROWS: expected some of podman,services,volumes,files");
    selected.into_iter().for_each(|(_, table)| table(&mut bench));
    assert!(bench.misses.is_empty(), "over the limit: {}", bench.misses.join("; "));
}
