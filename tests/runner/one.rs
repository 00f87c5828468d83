//! `make one`: compiles only what a test needs, and runs it with its output on the terminal.

use std::error::Error;
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use crate::inputs::Tree;
use crate::plan::{self, Job, Profile, Test, Work};
use crate::subject::{PROGRAMS, QUICK_IMAGE, Subject, make};
use crate::workspace::{self, Crate};
use crate::{PLAN, process};

/// The crate whose tests need the image.
const MACHINE_TESTS: &str = "machine";

/// The crate of a test. `name` is the start of its ID, of its path in the crate, or of its function's name.
fn find_crate<'a>(name: &str, crates: &'a [Crate], tree: &Tree) -> Result<&'a Crate, String> {
    if let Some(named) = crates.iter().find(|it| name.split("::").next() == Some(&it.name)) {
        return Ok(named);
    }
    let function = name.rsplit("::").next().filter(|function| !function.is_empty()).ok_or_else(|| {
        let names = Vec::from_iter(crates.iter().map(|it| it.name.as_str()));
        format!("{name} does not start with a crate; expected one of: {}", names.join(" "))
    })?;
    let has_test = |content: &[u8]| {
        let text = String::from_utf8_lossy(content);
        text.split("test]")
            .skip(1)
            .filter_map(|it| it.split_once("fn "))
            .any(|(_, it)| it.starts_with(function))
    };
    let files = tree.files.iter().filter(|(path, content)| path.ends_with(".rs") && has_test(content));
    let owner = |path: &String| {
        let is_inside =
            |it: &&Crate| Path::new(&it.root).parent().is_some_and(|it| Path::new(path).starts_with(it));
        crates
            .iter()
            .filter(is_inside)
            .max_by_key(|it| (it.root == *path, it.root.matches('/').count(), it.kind == "lib"))
    };
    let mut owners = Vec::from_iter(files.filter_map(|(path, _)| owner(path)));
    owners.dedup_by_key(|it| &it.root);
    match owners[..] {
        [only] => Ok(only),
        [] => Err(format!(
            "no test's name starts with {name}; expected a function's name, or CRATE::MODULE::FUNCTION"
        )),
        _ => {
            let names = Vec::from_iter(owners.iter().map(|it| it.name.as_str()));
            Err(format!("{name} matches tests in {}; write more of the name", names.join(", ")))
        }
    }
}

/// The only test that `name` selects. A whole ID or function name wins over the longer ones that start with it.
fn find_test<'a>(name: &str, tests: &'a [Test]) -> Result<&'a Test, String> {
    let names = |test: &'a Test| [&test.id, test.path(), test.id.rsplit("::").next().unwrap_or("")];
    let mut found =
        Vec::from_iter(tests.iter().filter(|test| names(test).iter().any(|it| it.starts_with(name))));
    if found.iter().any(|test| names(test).contains(&name)) {
        found.retain(|test| names(test).contains(&name));
    }
    match found[..] {
        [only] => Ok(only),
        [] => Err(format!("no test's name starts with {name}; end T with a module and :: to list its tests")),
        _ => {
            let list: String = found.iter().map(|test| format!("\n  {}", test.id)).collect();
            Err(format!("{name} matches {} tests; expected one of:{list}", found.len()))
        }
    }
}

/// Compiles a crate's tests with the debug profile.
fn compile(target: &Crate, crates: &[Crate]) -> Result<Vec<Test>, Box<dyn Error>> {
    // With the whole workspace, the dependencies have the same features for every test.
    let mut selection = vec!["--workspace"];
    match target.kind.as_str() {
        "test" => selection.extend(["--test", &target.name]),
        "bin" => selection.extend(["--bin", &target.name]),
        _ => {
            // `--lib` takes no name. The packages without a library import all others.
            let others = crates.iter().filter(|it| it.kind == "lib" && it.package != target.package);
            selection.extend(others.flat_map(|it| ["--exclude", &it.package]).chain(["--lib"]));
        }
    }
    let flags = ["test", "--no-run", "--locked", "--message-format=json-render-diagnostics"];
    Ok(process::list_tests(&process::output(Command::new("cargo").args(flags).args(selection))?)?)
}

/// Whether the image's tree exists, and none of its sources other than the binary has changed since.
fn has_current_tree(tree: &Tree) -> bool {
    let modified = |path: &str| fs::metadata(path).and_then(|it| it.modified()).ok();
    let mut sources =
        tree.files.keys().filter(|path| path.starts_with("buildroot/") || *path == "symlinks.txt");
    modified(&format!("{QUICK_IMAGE}/media/.key"))
        .is_some_and(|built| sources.all(|it| modified(it) <= Some(built)))
}

/// Runs one test, and returns whether it has passed.
pub fn run(name: &str) -> Result<bool, Box<dyn Error>> {
    let crates = workspace::crates()?;
    let tree = workspace::read_tree(&crates)?;
    let target = find_crate(name, &crates, &tree)?;
    let tests = compile(target, &crates)?;
    let test = find_test(name, &tests)?;
    let stages = plan::parse(&fs::read_to_string(PLAN)?, std::slice::from_ref(test))
        .map_err(|cause| format!("{PLAN}: {cause}"))?;
    let planned = stages.iter().flat_map(|stage| &stage.jobs).find(|job| job.name() == test.id);
    let mut job = planned.cloned().unwrap_or_else(|| Job::new(Work::Test(test.clone())));
    job.variables.retain(|it| it.split_once('=').is_none_or(|(name, _)| env::var_os(name).is_none()));

    let mut subject = Subject::of(Profile::Quick)?;
    // The debug binary is too large for a slot.
    if job.boots_image || (target.name == MACHINE_TESTS && !has_current_tree(&tree)) {
        println!("== updating the image");
        make("quick-media")?;
    }
    if job.boots_image {
        subject.probe_accelerator()?;
    } else {
        subject.binary = env::current_dir()?.join(PROGRAMS).join("debug/proa");
    }
    subject.seed = crate::new_seed();
    println!("== running {}", test.id);
    let mut command = Command::new("setpriv");
    process::append_job(command.arg("--pdeathsig=TERM"), &job, &subject.variables(&job));
    Ok(command.status()?.success())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_selects_one_crate() {
        let crates = [
            ("proa", "bin", "src/main.rs"),
            ("base", "lib", "src/base/lib.rs"),
            ("store", "test", "t/main.rs"),
        ]
        .map(|(name, kind, root)| Crate {
            package: name.into(),
            name: name.into(),
            kind: kind.into(),
            root: root.into(),
        });
        let files = [
            ("src/base/ids.rs", "fn helper() {}\n#[test]\nfn an_id_parses() {}"),
            ("t/kill.rs", "#[tokio::test]\n#[ignore = \"long\"]\nasync fn a_kill_loses_nothing() {}"),
        ];
        let tree =
            Tree { files: files.map(|(path, text)| (path.into(), text.into())).into(), ..Tree::default() };
        for (name, want) in [
            ("an_id", "base"),
            ("a_kill_loses_nothing", "store"),
            ("store::kill::", "store"),
            ("a", "a matches tests in base, store"),
            ("helper", "no test's name starts with helper"),
            ("store", "store"),
            ("kill::a_kill", "store"),
            ("kill::", "kill:: does not start with a crate"),
        ] {
            let (Ok(got) | Err(got)) = find_crate(name, &crates, &tree).map(|it| it.name.clone());
            assert!(got.starts_with(want), "{name}: {got}");
        }
    }

    #[test]
    fn a_name_selects_one_test() {
        let tests = ["a::b::move", "a::b::move_twice", "a::c::restore"]
            .map(|id| Test { id: id.into(), ..Test::default() });
        for (name, want) in [
            ("move", "a::b::move"),
            ("move_", "a::b::move_twice"),
            ("a::c", "a::c::restore"),
            ("c::rest", "a::c::restore"),
            ("a::b::", "a::b:: matches 2 tests; expected one of:\n  a::b::move\n  a::b::move_twice"),
            ("store", "no test's name starts with store; end T with a module and :: to list its tests"),
        ] {
            let (Ok(got) | Err(got)) = find_test(name, &tests).map(|test| test.id.clone());
            assert_eq!(got, want);
        }
    }
}
