//! The adaptation of a Dockerfile to podman 5.4 (buildah 1.39), so that it gives Docker's result or is refused.
//!
//! buildah's cache key of a step is its text before expansion, and the names of the arguments in scope. So an added
//! `ARG` with a digest in its name makes the following steps depend on that digest, and leaves no trace in the image's
//! configuration.

mod flags;
mod syntax;
#[cfg(test)]
mod tests;
mod variables;

use std::collections::{BTreeMap, BTreeSet};

use proa_fleet_model::images::Digest;

use syntax::{Instruction, value_of};
use variables::Variables;

/// The text to replace with the digest of the build's whole input. The steps after it run for each new input.
pub const INPUT_DIGEST: &str = "_proa_input_digest";
/// The name of the build context that must be an empty directory, if [`Adapted::needs_empty_context`].
pub const EMPTY_CONTEXT: &str = "proa-empty";
/// The instructions in which the builder itself expands variables.
const EXPANDING: &str = "ADD ARG COPY ENV EXPOSE FROM LABEL STOPSIGNAL USER VOLUME WORKDIR";

/// The circumstances of a build.
#[derive(Clone, Copy)]
pub struct Build<'a> {
    /// The options of `podman build`.
    pub options: &'a [String],
    /// The names of the additional contexts that are directories.
    pub directories: &'a [String],
    /// A word that separates this build's cache from that of earlier ones, or nothing.
    pub cache_epoch: &'a str,
    /// Whether a path in the main context is a symbolic link.
    pub is_link: &'a dyn Fn(&str) -> bool,
}

/// A Dockerfile for podman.
#[derive(Clone, Debug, Default)]
pub struct Adapted {
    /// Its text.
    pub text: String,
    /// The images after `FROM` and `--from=` that are not stages, by their names as written and as expanded. podman
    /// looks up either.
    pub images: BTreeMap<String, String>,
    /// Whether it refers to [`EMPTY_CONTEXT`].
    pub needs_empty_context: bool,
}

/// What a stage passes on to those that are based on it.
#[derive(Clone, Default)]
struct Stage {
    name: String,
    /// Its arguments and environment.
    variables: Variables,
    /// The declaration of each argument, in order.
    arguments: Vec<(String, String)>,
    /// The variables that `ENV` has set to something other than the argument of their name.
    environment: BTreeSet<String>,
    shell: Option<Vec<String>>,
    user: Option<String>,
    exposed: Vec<String>,
}

struct Adapter<'a> {
    build: Build<'a>,
    given: BTreeMap<&'a str, &'a str>,
    globals: Variables,
    stages: Vec<Stage>,
    /// The digest of the arguments' values that the current stage's cache keys have.
    keyed: String,
    result: Adapted,
}

/// Adapts a Dockerfile.
///
/// # Errors
/// The line of an instruction that podman lacks or would run differently, and what to write instead.
pub fn adapt(text: &str, build: Build<'_>) -> Result<Adapted, String> {
    let given =
        build.options.iter().filter_map(|it| it.strip_prefix("--build-arg=")?.split_once('=')).collect();
    let (globals, stages, keyed, result) = Default::default();
    let mut adapter = Adapter { build, given, globals, stages, keyed, result };
    let all = syntax::parse(text).map_err(|(line, reason)| format!("Dockerfile line {line}: {reason}"))?;
    for (index, instruction) in all.iter().enumerate() {
        let mut stage = all[index..].iter().take_while(|it| it.keyword != "FROM");
        let changes_user = instruction.keyword == "WORKDIR" && stage.any(|it| it.keyword == "USER");
        let result = adapter.add(instruction.clone(), changes_user);
        result.map_err(|reason| {
            format!("Dockerfile line {}: {}: {reason}", instruction.line, instruction.keyword)
        })?;
    }
    Ok(adapter.result)
}

fn digest(text: &str) -> String {
    format!("{:.16}", Digest::of(text.as_bytes()))
}

impl Adapter<'_> {
    fn emit(&mut self, instruction: &Instruction) {
        self.result.text += &instruction.to_string();
    }

    fn emit_key(&mut self, name: &str) {
        self.emit(&Instruction::new("ARG", format!("{name}=1")));
    }

    /// Before the first stage and in `FROM`, there is no base image to set a variable, apart from the platform.
    fn value(&self, name: &str, is_global: bool) -> Option<String> {
        match self.stages.last().filter(|_| !is_global) {
            Some(stage) => stage.variables.get(name)?.clone(),
            None => self.globals.get(name).cloned().unwrap_or_else(|| (!is_platform(name)).then(String::new)),
        }
    }

    fn add(&mut self, mut instruction: Instruction, changes_user: bool) -> Result<(), String> {
        let (keyword, is_from) = (&*instruction.keyword.clone(), instruction.keyword == "FROM");
        flags::check_missing(&instruction)?;
        if EXPANDING.split(' ').any(|it| it == keyword) {
            self.key_arguments(&instruction);
            let value = |name: &str| self.value(name, is_from);
            instruction.arguments = variables::evaluate_modifiers(&instruction.arguments, &value)?;
        }
        match keyword {
            "FROM" => return self.begin_stage(instruction),
            "ARG" => instruction.words().iter().try_for_each(|it| self.declare(it))?,
            "ENV" => self.set_environment(&instruction),
            "COPY" | "ADD" => flags::adapt_copy(&mut instruction)?,
            "RUN" => self.adapt_run(&mut instruction)?,
            "ONBUILD" if !instruction.heredocs.is_empty() => {
                return Err("podman drops its here-document; copy a file instead".into());
            }
            _ => self.adapt_configuration(&mut instruction),
        }
        for flag in &mut instruction.flags {
            if let Some(name) = value_of(flag, "from") {
                *flag = format!("--from={}", self.refer_to(name).0);
            }
        }
        self.emit(&instruction);
        let user = self.stages.last().and_then(|it| it.user.clone());
        if keyword == "WORKDIR" && (changes_user || user.is_some()) {
            // podman leaves the directory to the next step, which gives it that step's owner.
            let flags =
                [format!("--from={EMPTY_CONTEXT}")].into_iter().chain(user.map(|it| format!("--chown={it}")));
            self.emit(&Instruction { flags: flags.collect(), ..Instruction::new("COPY", ". ./".into()) });
            self.result.needs_empty_context = true;
        }
        Ok(())
    }

    /// Makes an instruction that uses an argument depend on the arguments' values.
    fn key_arguments(&mut self, instruction: &Instruction) {
        let Some(stage) = self.stages.last().filter(|_| !["ARG", "FROM"].contains(&&*instruction.keyword))
        else {
            return;
        };
        let is_used = variables::references(&instruction.to_string())
            .any(|name| stage.arguments.iter().any(|it| it.0 == name));
        let state =
            |(name, text): &(String, String)| (text.clone(), self.given.get(&**name), self.globals.get(name));
        let key = digest(&format!("{:?}", Vec::from_iter(stage.arguments.iter().map(state))));
        if is_used && key != self.keyed {
            self.emit_key(&format!("_proa_arguments_{key}"));
            self.keyed = key;
        }
    }

    /// The spelling that podman knows for a stage or an image, and the stage if it is one.
    fn refer_to(&mut self, written: &str) -> (String, Option<Stage>) {
        let expanded = variables::expand(written, &|name| Some(self.value(name, true).unwrap_or_default()));
        let image = expanded.unwrap_or_else(|| written.to_owned());
        if let Some(stage) =
            self.stages.iter().find(|it| it.name.eq_ignore_ascii_case(&image) && !image.is_empty())
        {
            return (
                if written.contains('$') { written } else { &stage.name }.to_owned(),
                Some(stage.clone()),
            );
        }
        self.result.images.extend([(written.to_owned(), image.clone()), (image.clone(), image)]);
        (written.to_owned(), None)
    }

    fn begin_stage(&mut self, mut instruction: Instruction) -> Result<(), String> {
        let mut words = instruction.words();
        let base = words.first().ok_or("expected an image")?;
        if self.build.directories.contains(base) {
            return Err(format!(
                "podman cannot start from the context {base}; use FROM scratch and COPY --from={base}"
            ));
        }
        let (base, parent) = self.refer_to(base);
        let stage =
            Stage { name: words.get(2).cloned().unwrap_or_default(), ..parent.clone().unwrap_or_default() };
        words[0] = base;
        instruction.arguments = words.join(" ");
        self.emit(&instruction);
        if parent.is_none() && !self.build.cache_epoch.is_empty() {
            self.emit_key(&format!("_proa_epoch_{}", self.build.cache_epoch));
        }
        // podman forgets them.
        for (_, text) in stage.arguments.iter().filter(|it| !stage.environment.contains(&it.0)) {
            self.emit(&Instruction::new("ARG", text.clone()));
        }
        self.stages.push(stage);
        self.keyed.clear();
        Ok(())
    }

    fn declare(&mut self, word: &str) -> Result<(), String> {
        let (name, default) = word.split_once('=').map_or((word, None), |(name, it)| (name, Some(it)));
        let given = self.given.get(name).map(|it| Some((*it).to_owned()));
        let own = given.or_else(|| Some(variables::expand(default?, &|name| self.value(name, false))));
        let value = own.or_else(|| self.globals.get(name).cloned().filter(|it| it.as_deref() != Some("")));
        let Some(stage) = self.stages.last_mut() else {
            self.globals
                .insert(name.to_owned(), value.unwrap_or_else(|| (!is_platform(name)).then(String::new)));
            return Ok(());
        };
        if stage.environment.contains(name) && value.is_some() && value.as_ref() != stage.variables.get(name)
        {
            return Err(format!(
                "podman would keep the value that ENV has given {name}; rename the argument"
            ));
        }
        stage.arguments.retain(|it| it.0 != name);
        stage.arguments.push((name.to_owned(), word.to_owned()));
        match value {
            Some(value) => drop(stage.variables.insert(name.to_owned(), value)),
            None => {
                stage.variables.entry(name.to_owned()).or_insert((!is_platform(name)).then(String::new));
            }
        }
        Ok(())
    }

    fn set_environment(&mut self, instruction: &Instruction) {
        let words = syntax::words(&instruction.arguments);
        let pairs = match words.first() {
            Some(name) if !name.contains('=') => vec![(*name, instruction.arguments[name.len()..].trim())],
            Some(_) | None => words.iter().filter_map(|it| it.split_once('=')).collect(),
        };
        let values =
            Vec::from_iter(pairs.iter().map(|it| variables::expand(it.1, &|name| self.value(name, false))));
        let Some(stage) = self.stages.last_mut() else { return };
        for ((name, text), value) in pairs.into_iter().zip(values) {
            stage
                .environment
                .extend(variables::references(text).all(|it| it != name).then(|| name.to_owned()));
            stage.variables.insert(name.to_owned(), value);
        }
    }

    fn adapt_run(&mut self, instruction: &mut Instruction) -> Result<(), String> {
        // podman leaves a body out of the cache key if the stage has an argument.
        for heredoc in &mut instruction.heredocs {
            let name = format!("{}_{}", heredoc.name, digest(&heredoc.body));
            let operator = heredoc.operator.replacen(&heredoc.name, &name, 1);
            let rename =
                |word: &str| if word == heredoc.operator { operator.clone() } else { word.to_owned() };
            instruction.arguments =
                Vec::from_iter(instruction.arguments.replace('\t', " ").split(' ').map(rename)).join(" ");
            (heredoc.name, heredoc.operator) = (name, operator);
        }
        for flag in &mut instruction.flags {
            let Some(mut mount) = value_of(flag, "mount").map(flags::adapt_mount).transpose()? else {
                continue;
            };
            let mut is_unchecked = flags::option(&mount, &["source", "src"]).is_some_and(self.build.is_link);
            if let Some(from) = flags::option(&mount, &["from"]).map(str::to_owned) {
                let (name, stage) = self.refer_to(&from);
                is_unchecked = stage.is_some() || from.parse::<u32>().is_ok();
                mount = mount.replace(&format!("from={from}"), &format!("from={name}"));
            }
            // podman's cache key lacks the content of a stage, and that of a link's target.
            if is_unchecked {
                self.emit_key(INPUT_DIGEST);
            }
            *flag = format!("--mount={mount}");
        }
        Ok(())
    }

    fn adapt_configuration(&mut self, instruction: &mut Instruction) {
        let Some(stage) = self.stages.last_mut() else { return };
        let is_json = serde_json::from_str::<Vec<String>>(&instruction.arguments).is_ok();
        match (&*instruction.keyword, &stage.shell) {
            ("SHELL", _) => stage.shell = Some(instruction.words()),
            ("USER", _) => stage.user = Some(instruction.arguments.clone()),
            // podman would use /bin/sh.
            ("CMD" | "ENTRYPOINT", Some(shell)) if !is_json => {
                instruction.arguments =
                    serde_json::json!([&shell[..], std::slice::from_ref(&instruction.arguments)].concat())
                        .to_string();
            }
            // podman drops a port that an earlier instruction has exposed for another protocol.
            ("EXPOSE", _) => {
                stage.exposed.push(instruction.arguments.clone());
                instruction.arguments = stage.exposed.join(" ");
            }
            _ => {}
        }
    }
}

/// Whether the builder sets an argument of this name.
fn is_platform(name: &str) -> bool {
    let suffix = name.strip_prefix("TARGET").or(name.strip_prefix("BUILD"));
    suffix.is_some_and(|it| ["PLATFORM", "OS", "ARCH", "VARIANT"].contains(&it))
}
