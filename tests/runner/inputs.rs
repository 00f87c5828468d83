//! Finds the files of the repository that a job's result depends on, by reading its source.
//!
//! A Rust file leads to its parent modules and to the modules that it names. Rust files and shell scripts lead to
//! every file or directory whose path they contain. So write a path in one piece, or up to a directory's slash, as
//! in `format!("tests/releases/{name}.sh")`. Comments and other tests in the same file do not count.
//!
//! The product's crates are not followed, because the programs under test stand for them.

use std::collections::{BTreeMap, BTreeSet};

/// The files of a checkout.
#[derive(Default)]
pub struct Tree {
    /// The contents by path.
    pub files: BTreeMap<String, Vec<u8>>,
    /// The root file of each library of the tests, by its name in Rust code.
    pub libraries: BTreeMap<String, String>,
}

/// The part of each file that matters to a job, by path.
pub type Inputs = BTreeMap<String, Vec<u8>>;

/// The files of a module's ancestors, from the crate's root, and then its own. Other files have no ancestors.
type Module = Vec<String>;

impl Tree {
    /// The inputs of the test with this path in a crate. `line` is the rest of its line in the plan.
    pub fn inputs_of_test(&self, crate_root: &str, path: &str, line: &str) -> Inputs {
        let (mut module, name) = (vec![crate_root.to_owned()], path.rsplit("::").next().unwrap_or(path));
        for segment in path.split("::") {
            module = self.child(&module, segment).unwrap_or(module);
        }
        self.follow([vec![module], self.named_files(&[], line)].concat(), name)
    }

    /// The inputs of a script that starts in the repository's root.
    pub fn inputs_of_script(&self, script: &str) -> Inputs {
        self.follow(self.named_files(&[], script), "")
    }

    fn follow(&self, mut pending: Vec<Module>, test_name: &str) -> Inputs {
        let mut inputs = Inputs::new();
        while let Some(module) = pending.pop() {
            let Some((path, ancestors)) = module.split_last() else { continue };
            let Some(content) = self.files.get(path).filter(|_| !inputs.contains_key(path)) else { continue };
            let (text, mut relevant) = (String::from_utf8_lossy(content), content.clone());
            if path.ends_with(".rs") {
                let code = code_of_test(&text, test_name);
                pending.push(ancestors.to_vec());
                pending.extend(self.named_modules(&module, &code));
                pending.extend(self.extensions(&module, &text));
                pending.extend(self.named_files(&module, &code));
                relevant = code.into();
            } else if path.ends_with(".sh") {
                let code = text.lines().filter(|line| !line.trim_start().starts_with('#'));
                pending.extend(code.flat_map(|line| self.named_files(&module, line)));
            }
            inputs.insert(path.clone(), relevant);
        }
        inputs
    }

    fn child(&self, module: &[String], name: &str) -> Option<Module> {
        let path = module.last()?;
        let is_index = module.len() == 1 || path.ends_with("/mod.rs");
        let directory = if is_index { parent(path) } else { path.trim_end_matches(".rs") };
        let mut candidates =
            [".rs", "/mod.rs"].into_iter().map(|end| join(directory, &format!("{name}{end}")));
        Some([module, &[candidates.find(|path| self.files.contains_key(path))?]].concat())
    }

    /// The modules that a path in `code` may refer to, from any ancestor or any library.
    fn named_modules(&self, module: &[String], code: &str) -> Vec<Module> {
        let names = path_segments(code);
        let libraries = names.iter().filter_map(|name| self.libraries.get(*name));
        let mut found: Vec<Module> = libraries.map(|root| vec![root.clone()]).collect();
        found.extend((1..=module.len()).map(|length| module[..length].to_vec()));
        let mut index = 0;
        while let Some(parent) = found.get(index).cloned() {
            found.extend(names.iter().filter_map(|name| self.child(&parent, name)));
            index += 1;
        }
        found
    }

    /// The submodules without tests that add methods to a module's types. Callers do not name them.
    fn extensions(&self, module: &[String], text: &str) -> Vec<Module> {
        let is_extension = |child: &Module| {
            let content = child.last().and_then(|path| self.files.get(path));
            let code = content.map(|content| String::from_utf8_lossy(content)).unwrap_or_default();
            code.contains("\nimpl") && code.contains("use super::") && !code.contains("\n#[test]")
        };
        let children = text.lines().filter_map(|line| self.child(module, declared_module(line)?));
        children.filter(|child| module.len() > 1 && is_extension(child)).collect()
    }

    /// The files whose paths are in `code`, from the repository's root or from the directory of `module`.
    fn named_files(&self, module: &[String], code: &str) -> Vec<Module> {
        let (own, mut found) = (module.last().map_or("", String::as_str), Vec::new());
        let is_separator = |it: char| !it.is_ascii_alphanumeric() && !"_-./".contains(it);
        for word in BTreeSet::from_iter(code.split(is_separator)) {
            // A variable may come first, as in `$here/file`.
            for name in [word, word.split_once('/').map_or("", |(_, rest)| rest)] {
                let (from_root, beside) = (join("", name), join(parent(own), name));
                if name.ends_with(".rs") {
                    found.extend(self.files.contains_key(&beside).then(|| [module, &[beside]].concat()));
                    continue;
                }
                // For `"$here"/{one,two}.sh`.
                let script = own.ends_with(".sh").then(|| format!("{beside}.sh"));
                let files = [from_root.clone(), beside].into_iter().chain(script);
                found.extend(files.filter(|path| self.files.contains_key(path)).map(|path| vec![path]));
                if name.contains('/') && !from_root.is_empty() {
                    found.extend(self.data_files(&from_root).map(|path| vec![path.clone()]));
                }
            }
        }
        found
    }

    fn data_files(&self, directory: &str) -> impl Iterator<Item = &String> {
        let prefix = format!("{directory}/");
        let paths = self.files.range(prefix.clone()..).map(|(path, _)| path);
        paths.take_while(move |path| path.starts_with(&prefix)).filter(|path| !path.ends_with(".rs"))
    }
}

fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(directory, _)| directory)
}

/// Joins two paths, and resolves `.` and `..`.
fn join(directory: &str, name: &str) -> String {
    let mut parts = Vec::new();
    for part in directory.split('/').chain(name.split('/')) {
        match part {
            "" | "." => {}
            ".." => drop(parts.pop()),
            _ => parts.push(part),
        }
    }
    parts.join("/")
}

fn without_visibility(line: &str) -> &str {
    let line = line.trim_start();
    line.split_once(' ').filter(|(first, _)| first.starts_with("pub")).map_or(line, |(_, rest)| rest)
}

fn declared_module(line: &str) -> Option<&str> {
    without_visibility(line).strip_prefix("mod ")?.strip_suffix(';')
}

/// The identifiers in `use` declarations, and those that `::` follows.
fn path_segments(code: &str) -> BTreeSet<&str> {
    let is_separator = |it: char| !it.is_ascii_alphanumeric() && it != '_';
    let (mut names, mut is_in_use) = (BTreeSet::new(), false);
    for line in code.lines() {
        if is_in_use || without_visibility(line).starts_with("use ") {
            names.extend(line.split(is_separator));
            is_in_use = !line.ends_with(';');
        }
        names.extend(line.rsplit("::").skip(1).filter_map(|before| before.rsplit(is_separator).next()));
    }
    names.remove("");
    names
}

/// A file in rustfmt's layout, without comment lines, declarations of modules, and tests that have another name.
fn code_of_test(text: &str, name: &str) -> String {
    let is_code = |line: &&str| {
        !line.trim().is_empty() && !line.trim_start().starts_with("//") && declared_module(line).is_none()
    };
    let (mut lines, mut code) = (text.lines().filter(is_code), String::new());
    while let Some(line) = lines.next() {
        let mut item = format!("{line}\n");
        if let Some(indent) = line.strip_suffix("#[test]").filter(|indent| indent.trim().is_empty()) {
            let is_last = |line: &str| {
                let rest = line.strip_prefix(indent).unwrap_or_default();
                rest == "}" || (rest.starts_with("fn ") && rest.ends_with('}'))
            };
            let is_complete = lines.by_ref().inspect(|line| item += &format!("{line}\n")).any(is_last);
            if is_complete && !item.contains(&format!("fn {name}(")) {
                continue;
            }
        }
        code += &item;
    }
    code
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATABASE: &str = "use support::{page, site};\n\nuse super::deploy;\n\n\
        /// Reads docs/other.md.\nfn helper() {}\n\n\
        #[test]\nfn own() {\n    read(\"docs/db.md\", include_str!(\"rows\"), \"t/hooks/{name}.sh\");\n}\n\n\
        #[test]\nfn sibling() {\n    crate::web::get(\"docs/other.md\");\n}\n";

    #[rustfmt::skip]
    const FILES: [(&str, &str); 19] = [
        ("Makefile",           ""),
        ("README.md",          ""),
        ("docs/db.md",         ""),
        ("docs/other.md",      ""),
        ("docs/script.md",     ""),
        ("s/lib.rs",           "pub mod page;\npub mod site;\npub mod steps;\n"),
        ("s/page.rs",          ""),
        ("s/site.rs",          "mod power;\n"),
        ("s/site/power.rs",    "use super::Site;\nimpl Site {}\n"),
        ("s/steps.rs",         "const PAGE: &str = \"docs/other.md\";\n"),
        ("t/main.rs",          "mod data;\nmod web;\n"),
        ("t/data/mod.rs",      "mod cache;\nmod db;\nfn deploy() {}\n"),
        ("t/data/cache.rs",    "#[test]\nfn other() {}\n"),
        ("t/data/db.rs",       DATABASE),
        ("t/data/rows",        ""),
        ("t/hooks/a.sh",       "# README.md\ncp \"$here\"/../{common,none}.sh .\n. $here/../run.sh\n"),
        ("t/run.sh",           "cp {common,none}.sh .; block docs/script.md\n"),
        ("t/common.sh",        ""),
        ("t/web.rs",           "pub fn get() {}\n"),
    ];

    fn tree() -> Tree {
        Tree {
            files: FILES.map(|(path, text)| (path.to_owned(), text.into())).into(),
            libraries: [("support".to_owned(), "s/lib.rs".to_owned())].into(),
        }
    }

    fn inputs(tree: &Tree) -> Inputs {
        tree.inputs_of_test("t/main.rs", "data::db::own", "INPUTS=Makefile")
    }

    #[test]
    fn a_job_depends_on_what_its_code_names() {
        let paths = |inputs: Inputs| Vec::from_iter(inputs.into_keys()).join(" ");
        assert_eq!(
            paths(inputs(&tree())),
            "Makefile docs/db.md docs/script.md s/lib.rs s/page.rs s/site.rs s/site/power.rs t/common.sh \
             t/data/db.rs t/data/mod.rs t/data/rows t/hooks/a.sh t/main.rs t/run.sh"
        );
        assert_eq!(paths(tree().inputs_of_script("t/run.sh --all")), "docs/script.md t/common.sh t/run.sh");
    }

    #[test]
    fn only_an_edit_of_its_own_code_or_pages_changes_the_inputs() {
        #[rustfmt::skip]
        let rows = [
            ("its body",        "t/data/db.rs",  "read(",      "write(",           true),
            ("a helper",        "t/data/db.rs",  "helper() {", "helper() { 1;",    true),
            ("its parent",      "t/data/mod.rs", "deploy",     "start",            true),
            ("its page",        "docs/db.md",    "",           "text",             true),
            ("a sibling test",  "t/data/db.rs",  "web::get",   "web::put",         false),
            ("a comment",       "t/data/db.rs",  "Reads",      "Loads",            false),
            ("a new module",    "t/main.rs",     "mod web;",   "mod new;\nmod web;", false),
            ("another module",  "t/web.rs",      "get",        "put",              false),
            ("another page",    "docs/other.md", "",           "text",             false),
        ];
        for (name, path, from, to, is_changed) in rows {
            let mut edited = tree();
            let text = String::from_utf8_lossy(&edited.files[path]).replacen(from, to, 1);
            assert_ne!(edited.files.insert(path.into(), text.clone().into()), Some(text.into()), "{name}");
            assert_eq!(inputs(&edited) != inputs(&tree()), is_changed, "{name}");
        }
    }
}
