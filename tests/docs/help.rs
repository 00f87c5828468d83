//! Help where one types: what is parsed is described and completed, slips are answered, and the
//! exit statuses are those of the manual.

use std::{
    collections::BTreeSet,
    fs,
    net::TcpListener,
    os::unix::{fs::symlink, process::CommandExt},
    path::Path,
    process::{Command, Output},
    time::{Duration, Instant},
};

use proa_base::usage::Usage;
use proa_test_support::etcd::proa;

/// Runs `program` by its name, in an environment of its own.
fn run(words: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(proa());
    command.arg0(words[0]).args(&words[1..]).env_clear().envs(variables.iter().copied());
    command.output().unwrap()
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// The flags that a text of `--help` lists, without dashes and values.
fn listed(help: &str) -> BTreeSet<String> {
    let lines = help.lines().filter(|line| line.starts_with("  -"));
    let flags = lines.flat_map(|line| {
        let words = line.split_whitespace().take_while(|word| word.starts_with('-'));
        words.map(|word| word.trim_matches(['-', ',']).split('=').next().unwrap_or_default().to_owned())
    });
    flags.filter(|name| name.len() > 1).collect()
}

/// Every command below `path`, with its flags and those of the program that it takes, too.
fn commands(
    path: &[&'static str],
    usage: &Usage,
    outer: &BTreeSet<String>,
) -> Vec<(Vec<&'static str>, BTreeSet<String>)> {
    let path = [path, &[usage.name]].concat();
    let own: BTreeSet<String> = usage.flags.iter().map(|flag| flag.name.to_owned()).collect();
    let all: BTreeSet<String> = if usage.is_older { own } else { own.union(outer).cloned().collect() };
    let goes_on = if usage.is_global { all.clone() } else { outer.clone() };
    let mut found = vec![(path.clone(), all)];
    found.extend(usage.commands.iter().flat_map(|command| commands(&path, command, &goes_on)));
    found
}

#[test]
fn each_flag_of_help_is_described_and_completed_and_no_other() {
    let mut wrong = Vec::new();
    // docker's help is its engine's, and init is for the kernel alone.
    for applet in proa_applets::APPLETS.iter().filter(|applet| !["docker", "init"].contains(&applet.name)) {
        let usage = (applet.usage)();
        let page = text(&run(&["proa", "man", applet.name], &[]).stdout);
        let all = commands(&[], &usage, &BTreeSet::new());
        for (path, flags) in &all {
            let help = run(&[&path[..], &["--help"]].concat(), &[]);
            let listed = listed(&text(&help.stdout));
            let question = [&path[..1], &["__completeNoDesc"], &path[1..], &["--"]].concat();
            let completed = text(&run(&question, &[]).stdout);
            let completed: BTreeSet<String> =
                completed.lines().filter_map(|line| line.strip_prefix("--")).map(str::to_owned).collect();
            if completed != *flags {
                wrong.push(format!("{path:?} has {flags:?} and completes {completed:?}"));
            }
            // The help of a program may go on with that of a command.
            let below: BTreeSet<&String> = all
                .iter()
                .filter(|(inner, _)| inner.starts_with(path))
                .flat_map(|(_, flags)| flags)
                .collect();
            let missing: Vec<&String> = listed.iter().filter(|flag| !below.contains(flag)).collect();
            if !missing.is_empty() {
                wrong.push(format!("{path:?} --help has {missing:?}, which are not completed"));
            }
            let is_older =
                usage.commands.iter().any(|inner| inner.is_older && path.get(1) == Some(&inner.name));
            let silent = flags.iter().filter(|flag| !is_older && !page.contains(&format!("--{flag}")));
            wrong.extend(silent.map(|flag| format!("the page of {path:?} does not know --{flag}")));
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn every_name_prints_help_and_its_version() {
    for name in proa_applets::APPLETS.iter().map(|applet| applet.name).chain(["proa"]) {
        let help = run(&[name, "--help"], &[]);
        let page = text(&help.stdout);
        assert!(help.status.success(), "{name}: {}", text(&help.stderr));
        assert!(
            page.contains(&format!("\n\nUsage: {name}"))
                && page.contains("\nExamples:\n") != (name == "init"),
            "{page}"
        );
        let version = run(&[name, "--version"], &[]);
        assert!(version.status.success(), "{name}: {}", text(&version.stderr));
        assert!(
            text(&version.stdout).contains(concat!(" ", env!("CARGO_PKG_VERSION"), " (")),
            "{name}: {}",
            text(&version.stdout)
        );
    }
}

#[test]
fn each_of_proas_own_commands_has_an_example_with_its_own_flags() {
    let is_upstream = |name: &str| ["docker", "etcdctl", "etcdutl", "init"].contains(&name);
    for applet in proa_applets::APPLETS.iter().filter(|applet| !is_upstream(applet.name)) {
        for (path, flags) in commands(&[], &(applet.usage)(), &BTreeSet::new()) {
            let page = text(&run(&[&path[..], &["--help"]].concat(), &[]).stdout);
            let (_, examples) =
                page.split_once("\nExamples:\n").unwrap_or_else(|| panic!("{path:?}: {page}"));
            if page.contains(" COMMAND --help' for more") {
                continue;
            }
            // Flags of the program stand before the command.
            let example = examples.lines().next().unwrap().rsplit(path[path.len() - 1]).next().unwrap();
            for flag in example.split(' ').filter_map(|word| word.strip_prefix("--")) {
                assert!(flags.contains(flag.split('=').next().unwrap()), "{path:?} has no --{flag}");
            }
        }
    }
}

#[test]
fn former_command_names_work_and_are_hidden() {
    #[rustfmt::skip]
    let cases = [
        ("proa-key",          "new",      "generate"),
        ("proa-key",          "person",   "issue"),
        ("proa-key",          "shut-out", "revoke"),
        ("proa-key",          "use",      "set"),
        ("slotctl",           "good",     "mark-good"),
        ("omahactl instance", "forget",   "remove"),
    ];
    for (parent, former, current) in cases {
        let help = |line: String| text(&run(&line.split(' ').collect::<Vec<_>>(), &[]).stdout);
        assert!(help(format!("{parent} {former} --help")).contains(&format!("Usage: {parent} {current} ")));
        assert!(!help(format!("{parent} --help")).contains(&format!("\n  {former} ")), "{former}");
    }
    assert_eq!(text(&run(&["proa-key", "new"], &[]).stdout).trim_end().replace('-', "").len(), 32);
}

#[test]
fn each_flag_that_is_described_is_parsed() {
    let mut wrong = Vec::new();
    for applet in proa_applets::APPLETS {
        for (path, flags) in commands(&[], &(applet.usage)(), &BTreeSet::new()) {
            for flag in flags {
                // A program that parses it comes to the other one, and does nothing.
                let given = format!("--{flag}=1");
                let said = text(&run(&[&path[..], &[given.as_str(), "--no-such-flag"]].concat(), &[]).stderr);
                let refusals = ["nknown flag ", "nknown flag: ", "Unrecognized argument: "];
                if refusals.iter().any(|refusal| said.contains(&format!("{refusal}--{flag}"))) {
                    wrong.push(format!("{path:?}: {said}"));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "\n{}\n", wrong.join("\n"));
}

#[test]
fn a_slip_is_answered_in_one_line() {
    #[rustfmt::skip]
    let cases = [
        ("proa fletctl",                        127, "did you mean fleetctl?"),
        ("proa man fleetclt",                   1,   "did you mean fleetctl?"),
        ("fleetctl strat a",                    1,   "did you mean start?"),
        ("fleetctl units",                      1,   "did you mean list-units?"),
        ("fleetctl start --no-blok a",          1,   "did you mean --no-block?"),
        ("fleetd --etcd-server=x",              1,   "did you mean --etcd-servers?"),
        ("etcd --dta-dir=x",                    1,   "did you mean --data-dir?"),
        ("etcd grpc-proxy start --endpoint=x",  1,   "did you mean --endpoints?"),
        ("etcdctl gte a",                       1,   "did you mean get?"),
        ("etcdctl lease grnt 5",                1,   "did you mean lease grant?"),
        ("etcdctl get a --prefx",               1,   "did you mean --prefix?"),
        ("locksmithctl statsu",                 1,   "did you mean status?"),
        ("locksmithctl --grup=a status",        1,   "did you mean --group?"),
        ("omahactl chanel list",                1,   "did you mean channel?"),
        ("omahactl channel lst",                1,   "did you mean list?"),
        ("omahad --package=x",                  1,   "did you mean --packages?"),
        ("proa-key statsu",                     1,   "did you mean status?"),
        ("proa-install --overwrit /dev/x",      1,   "did you mean --overwrite?"),
        ("slotctl shwo",                        1,   "did you mean show?"),
        ("update_engine --sever=x",             1,   "did you mean --server?"),
        ("update_engine_client -statsu",        1,   "did you mean --status?"),
        ("dockerd prepar",                      1,   "did you mean prepare?"),
    ];
    for (line, status, want) in cases {
        let output = run(&line.split(' ').collect::<Vec<_>>(), &[]);
        let said = text(&output.stderr);
        assert_eq!((output.status.code(), said.lines().count()), (Some(status), 1), "{line}: {said}");
        assert!(said.trim_end().ends_with(want), "{line}: {said}");
        assert!(output.stdout.is_empty(), "{line}");
    }
}

/// Nobody listens at port 1 of this address.
const NOBODY: &str = "http://127.0.0.1:1";

#[test]
fn exit_statuses_are_those_of_the_manual() {
    let nobody = [
        ("FLEETCTL_ENDPOINT", NOBODY),
        ("ETCDCTL_ENDPOINTS", NOBODY),
        ("LOCKSMITHCTL_ENDPOINT", NOBODY),
        ("OMAHACTL_ENDPOINT", NOBODY),
        ("UPDATE_ENGINE_BUS", "/nowhere"),
        ("PROA_KEY_FILE", "/nowhere"),
    ];
    #[rustfmt::skip]
    let cases = [
        ("proa nonsense",                           127),
        ("proa man nonsense",                       1),
        ("proa completion tcsh",                    1),
        ("fleetctl list-units",                     1),
        ("fleetctl status a",                       1),
        ("fleetctl nonsense",                       1),
        ("fleetctl --help",                         0),
        ("etcdctl put a b",                         1),
        ("etcdctl nonsense",                        1),
        ("etcdctl put",                             128),
        ("etcdctl get a -w nonsense",               4),
        ("etcdctl lease revoke xyz",                128),
        ("etcdctl snapshot status /nowhere",        1),
        ("locksmithctl status",                     1),
        ("locksmithctl nonsense",                   1),
        ("omahactl group list",                     1),
        ("omahactl group nonsense",                 1),
        ("update_engine_client -status",            1),
        ("update_engine_client",                    1),
        ("slotctl --disk /nowhere show",            1),
        ("slotctl set",                             1),
        ("proa-key ca",                             1),
        ("proa-key status",                         0),
        ("proa-install /dev/nowhere",               1),
        ("coreos-setup-environment --nonsense",     1),
        ("dockerd",                                 1),
        ("etcd --nonsense",                         1),
        ("fleetd --nonsense",                       1),
        ("locksmithd --nonsense",                   1),
        ("omahad --nonsense",                       1),
        ("update_engine --nonsense",                1),
    ];
    for (line, want) in cases {
        let words: Vec<&str> = line.split(' ').collect();
        let output = run(&words, &nobody);
        assert_eq!(output.status.code(), Some(want), "{line}: {}", text(&output.stderr));
        assert_eq!(output.stderr.is_empty(), want == 0, "{line}: {}", text(&output.stderr));
        let usage = proa_applets::find(words[0]).map_or_else(proa_applets::usage, |applet| (applet.usage)());
        let known = if usage.statuses.is_empty() { proa_base::usage::STATUSES } else { usage.statuses };
        assert!(known.iter().any(|(status, _)| i32::from(*status) == want), "{line}: {want} is in no manual");
    }
}

/// What bash makes of a line with the cursor behind it, with the commands on `PATH`.
fn in_bash(script: &str, folder: &Path, line: &str) -> String {
    let program = line.split(' ').next().unwrap();
    let ask = format!(
        "{script}\nCOMP_LINE={line:?} COMP_POINT=${{#COMP_LINE}} COMP_WORDBREAKS=$' \\t\\n=:'\n\
         compopt() {{ :; }}\ncomplete -p {program} >/dev/null && _proa\necho \"${{COMPREPLY[*]}}\""
    );
    let mut command = Command::new("bash");
    let path = format!("{}:/usr/bin:/bin", folder.display());
    command.args(["--norc", "-c", &ask]).env_clear().env("PATH", path).current_dir(folder);
    text(&command.output().unwrap().stdout).trim_end().to_owned()
}

#[test]
fn bash_completes_by_the_script() {
    let folder = tempfile::tempdir().unwrap();
    let names = ["proa", "etcdctl", "fleetctl", "proa-key", "slotctl"];
    names.iter().for_each(|name| symlink(proa(), folder.path().join(name)).unwrap());
    fs::write(folder.path().join("web.service"), "").unwrap();
    let all = text(&run(&["proa", "completion", "bash"], &[]).stdout);
    #[rustfmt::skip]
    let cases = [
        ("proa fleetc",                     "fleetctl"),
        ("proa fleetctl dr",                "drain"),
        ("fleetctl sta",                    "start stats status"),
        ("fleetctl start --no",             "--no-block"),
        ("fleetctl start w",                "web.service"),
        ("etcdctl lease ",                  "grant revoke timetolive list keep-alive"),
        ("etcdctl get a --order=D",         "DESCEND"),
        ("etcdctl -w ",                     "simple json fields table protobuf"),
        ("proa-key issue --role ",         "operator viewer app"),
        ("slotctl set b --successful ",     "yes no"),
    ];
    for (line, want) in cases {
        assert_eq!(in_bash(&all, folder.path(), line), want, "{line:?}");
    }
    let own = text(&run(&["etcdctl", "completion", "bash"], &[]).stdout);
    assert_eq!(in_bash(&own, folder.path(), "etcdctl mem"), "member");
}

#[test]
fn a_cluster_that_does_not_answer_holds_nobody_up() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", silent.local_addr().unwrap());
    let begun = Instant::now();
    let output = run(&["fleetctl", "__complete", "--endpoint", &endpoint, "stop", ""], &[]);
    assert_eq!(text(&output.stdout), ":4\n");
    // A second, and what a busy machine adds to it.
    assert!(begun.elapsed() < Duration::from_secs(5), "{:?}", begun.elapsed());
}

#[test]
fn pages_and_completions_are_written_where_a_system_has_them() {
    let root = tempfile::tempdir().unwrap();
    let output = run(&["proa", "--install-help", root.path().to_str().unwrap()], &[]);
    assert!(output.status.success(), "{}", text(&output.stderr));
    for file in [
        "man/man1/proa.1",
        "man/man1/etcdctl.1",
        "man/man1/proa-init.1",
        "bash-completion/completions/fleetctl",
        "zsh/vendor-completions/_proa",
        "fish/vendor_completions.d/fleetctl.fish",
    ] {
        let path = root.path().join("usr/share").join(file);
        assert!(fs::metadata(&path).is_ok_and(|file| file.len() > 100), "{}", path.display());
    }
}
