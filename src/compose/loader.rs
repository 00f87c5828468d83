//! Combines a project's documents, following `include` and `extends`.

use std::collections::BTreeMap;

use proa_fleet_model::service::name::Name;

use crate::canonical::{self, Scope};
use crate::diagnostic::{Diagnostic, Result};
use crate::discovery::{self, Options};
use crate::files::{Files, Reader, parent};
use crate::merge::merge;
use crate::node::{Node, Value};
use crate::{resolve, schema, validate};

/// The limit for a chain of `include` or `extends`.
const MAX_CHAIN: usize = 32;
/// Each merge takes time in proportion to the project so far.
const MAX_DOCUMENTS: usize = 100;

/// A resolved and validated Compose project.
pub struct Project {
    pub(crate) name: Name,
    pub(crate) directory: String,
    /// The paths that it was read from.
    pub paths: discovery::Paths,
    pub(crate) home: Option<String>,
    /// The canonical tree, with the active services and the resources that they use.
    pub(crate) root: Node,
    /// The services whose profiles are not active.
    pub(crate) inactive: crate::node::Map,
}

impl Project {
    /// The profile that activates a service, if it is inactive.
    pub fn profile_of(&self, service: &str) -> Option<String> {
        Some(self.inactive.get(service)?.list("profiles").first()?.string())
    }
}

/// Reads a project. Warnings are added to `warnings` even on failure, which they often explain.
///
/// # Errors
/// The first reason for which the project is invalid or exceeds a limit.
pub fn load(options: &Options, files: &dyn Files, warnings: &mut Vec<Diagnostic>) -> Result<Project> {
    let reader = Reader::new(files, &options.working_directory);
    let mut loader = Loader { reader, including: Vec::new(), extended_files: BTreeMap::new() };
    let project = loader.project(options);
    warnings.extend(loader.reader.report.warnings);
    project
}

struct Loader<'a> {
    reader: Reader<'a>,
    /// The chain of files that are being included.
    including: Vec<String>,
    /// The unconverted documents of the files that `extends` has named.
    extended_files: BTreeMap<String, Vec<Node>>,
}

impl Loader<'_> {
    fn project(&mut self, options: &Options) -> Result<Project> {
        let found = discovery::discover(options, &mut self.reader)?;
        let scope = Scope { directory: &found.directory, environment: &found.environment };
        let mut root = self.combine(found.documents, scope)?;
        canonical::complete(&mut root, &schema::PROJECT, "")?;
        validate::declarations(&root)?;
        root.insert("name", root.derive(found.name.as_str()));
        let inactive = resolve::take_inactive(&mut root, &found.profiles);
        resolve::project(&mut root, scope, &mut self.reader)?;
        validate::services(&root, &inactive)?;
        let home = found.environment.get("HOME").cloned();
        let discovery::Discovered { name, directory, paths, .. } = found;
        Ok(Project { name, directory, paths, home, root, inactive })
    }

    fn combine(&mut self, documents: Vec<Node>, scope: Scope) -> Result<Node> {
        if let Some(excess) = documents.get(MAX_DOCUMENTS) {
            return Err(excess.diagnostic(format!("cannot merge more than {MAX_DOCUMENTS} YAML documents")));
        }
        let mut combined = Node::default();
        for mut document in documents {
            scope.project(&mut document, &mut self.reader.report)?;
            let mut whole = document.derive(Value::Null);
            for include in document.remove("include").unwrap_or_default().items() {
                merge(&mut whole, self.include(include, scope)?, &schema::PROJECT);
            }
            merge(&mut whole, document, &schema::PROJECT);
            let mut extended = Vec::new();
            for (name, service) in whole.map("services").filter(|(_, it)| it.get("extends").is_some()) {
                extended.push((name.to_owned(), self.extend(service, &whole, scope)?));
            }
            for (name, service) in extended {
                whole.or_insert("services", Value::Null).insert(&name, service);
            }
            merge(&mut combined, whole, &schema::PROJECT);
        }
        Ok(combined)
    }

    fn include(&mut self, include: &Node, outer: Scope) -> Result<Node> {
        let [paths, env_files] =
            ["path", "env_file"].map(|key| include.list(key).iter().map(Node::string).collect::<Vec<_>>());
        let first = paths.first().ok_or_else(|| include.diagnostic("include: the key path is required"))?;
        if self.including.contains(first) {
            return Err(
                include.diagnostic(format!("include: cycle: {} -> {first}", self.including.join(" -> ")))
            );
        }
        if self.including.len() >= MAX_CHAIN {
            return Err(include.diagnostic(format!("include: nested more than {MAX_CHAIN} levels deep")));
        }
        let documents = discovery::read_documents(&paths, &include.at, &mut self.reader)?;
        let directory = include.nonzero("project_directory").map_or_else(|| parent(first), Node::string);
        let mut environment = outer.environment.clone();
        self.reader
            .report
            .charge(&include.at, environment.iter().map(|(name, value)| name.len() + value.len()).sum())?;
        match env_files.is_empty() {
            true => discovery::add_dotenv(&mut environment, &directory, &mut self.reader)?,
            false => discovery::add_env_files(&mut environment, &env_files, &include.at, &mut self.reader)?,
        }
        self.including.push(first.clone());
        let mut included =
            self.combine(documents, Scope { directory: &directory, environment: &environment })?;
        self.including.pop();
        for service in canonical::children(&mut included, "services") {
            resolve::build_context(service, &directory);
        }
        if let Some(sections) = included.as_map_mut() {
            sections.retain(|key, _| !key.starts_with("x-"));
        }
        Ok(included)
    }

    /// `service`, merged over the chain of services that it extends.
    fn extend(&mut self, service: &Node, document: &Node, scope: Scope) -> Result<Node> {
        let mut chain = vec![service.clone()];
        let mut visited = Vec::new();
        let mut file = None;
        while let Some(extends) =
            chain.last_mut().and_then(|it| it.remove("extends")).filter(|it| !it.is_null())
        {
            let name = extends.text("service");
            file = extends.nonzero("file").map(Node::string).or(file);
            let link = (file.clone(), name.to_owned());
            if visited.contains(&link) {
                return Err(extends.diagnostic(format!("extends: cycle through service {name}")));
            }
            if visited.len() >= MAX_CHAIN {
                return Err(extends.diagnostic(format!("extends: nested more than {MAX_CHAIN} levels deep")));
            }
            visited.push(link);
            let base = match &file {
                Some(path) => self.service_in_file(path, &extends, scope)?,
                None => document.entry("services", name).cloned(),
            };
            let place = file.as_deref().unwrap_or("this file");
            let base = base.ok_or_else(|| {
                extends.diagnostic(format!("extends: service {name:?} is not defined in {place}"))
            })?;
            self.reader.report.charge(&extends.at, base.size_bytes())?;
            chain.push(base);
        }
        let mut merged = Node::default();
        for layer in chain.into_iter().rev() {
            merge(&mut merged, Node { tag: None, ..layer }, &schema::SERVICE);
        }
        Ok(Node { at: service.at.clone(), tag: service.tag, ..merged })
    }

    fn service_in_file(&mut self, path: &str, extends: &Node, scope: Scope) -> Result<Option<Node>> {
        if !self.extended_files.contains_key(path) {
            let documents = discovery::read_documents(&[path.to_owned()], &extends.at, &mut self.reader)?;
            self.extended_files.insert(path.to_owned(), documents);
        }
        let name = extends.text("service");
        let mut merged = None;
        for mut service in
            self.extended_files[path].iter().filter_map(|it| it.entry("services", name).cloned())
        {
            Scope { directory: &parent(path), ..scope }.service(
                name,
                &mut service,
                &mut self.reader.report,
            )?;
            merge(merged.get_or_insert_default(), service, &schema::SERVICE);
        }
        Ok(merged)
    }
}
