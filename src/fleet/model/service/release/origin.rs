//! The checkout that a release came from, and the check that `fleetctl up` is not about to replace another project.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::runtime::image::Reference;
use crate::service::name::Name;
use crate::service::spec::Stack;
use crate::service::template;

use super::Release;

/// The limit for an origin as JSON.
pub const MAX_BYTES: usize = 4096;
/// The words in a file's name that select an environment, and their usual spellings.
#[rustfmt::skip]
const ENVIRONMENTS: [(&str, &str); 6] = [
    ("production",  "prod production live"),
    ("staging",     "staging stage stg preprod"),
    ("development", "dev development local"),
    ("test",        "test testing qa uat"),
    ("preview",     "preview"),
    ("demo",        "demo"),
];

/// The source of a project's files.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Origin {
    /// The Git remote, as [`normalize_remote`] gives it.
    pub repository: Option<String>,
    /// The repository's first commit. A shallow clone has none.
    pub root_commit: Option<String>,
    /// The commit that was checked out, with `-dirty` if files differed from it.
    pub revision: Option<String>,
    /// The project's directory: relative to the repository, or without one absolute.
    pub directory: String,
    /// The result of [`environment`].
    pub environment: BTreeSet<String>,
}

/// `HOST/PATH` for any spelling of a Git URL, without its credentials. `None` for a local path.
pub fn normalize_remote(url: &str) -> Option<String> {
    let (authority, path) = match url.split_once("://") {
        Some((_, rest)) => rest.split_once('/')?,
        None => url.split_once(':').filter(|it| !it.0.contains('/'))?,
    };
    let host = authority.rsplit('@').next()?.split(':').next().filter(|it| !it.is_empty())?;
    let path = path.split(['?', '#']).next()?.trim_matches('/');
    Some(format!("{host}/{}", path.strip_suffix(".git").unwrap_or(path)).to_lowercase())
}

/// What distinguishes one deployment of a project's files from another. A file's name counts by its environment word.
/// Without one, an env file counts by its name if it is in the checkout; CI generates those outside.
pub fn environment<'a>(files: impl IntoIterator<Item = (&'a str, FileRole)>) -> BTreeSet<String> {
    let mut found = BTreeSet::new();
    for (path, role) in files {
        let words = Vec::from_iter(path.split(|it: char| !it.is_ascii_alphanumeric()).map(str::to_lowercase));
        let has = |spellings: &str| spellings.split(' ').any(|it| words.iter().any(|word| word == it));
        let named = Vec::from_iter(ENVIRONMENTS.iter().filter(|it| has(it.1)).map(|it| it.0.to_owned()));
        found.extend(
            (named.is_empty() && role == FileRole::OwnEnv && path != ".env").then(|| path.to_owned()),
        );
        found.extend(named);
    }
    found
}

/// The use of a file in [`environment`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileRole {
    /// An env file in the checkout.
    OwnEnv,
    /// A Compose file, or an env file elsewhere.
    Other,
}

impl Origin {
    fn describe(&self) -> String {
        let repository = self
            .repository
            .clone()
            .or(self.root_commit.as_ref().map(|it| format!("the repository {it:.12}")));
        match repository {
            Some(repository) if self.directory.is_empty() => repository,
            Some(repository) => format!("{} in {repository}", self.directory),
            None => self.directory.clone(),
        }
    }

    /// Whether both are the same directory of one repository; `None` if that is unknown.
    fn is_same_checkout(&self, other: &Self) -> Option<bool> {
        let same = |a: &Option<String>, b: &Option<String>| a.as_ref().zip(b.as_ref()).map(|(a, b)| a == b);
        // A renamed repository keeps its first commit, and a shallow clone its remote.
        let is_same =
            same(&self.repository, &other.repository).max(same(&self.root_commit, &other.root_commit))?;
        Some(is_same && self.directory == other.directory)
    }

    /// The reason to ask before these files remove the project of `latest`.
    pub fn concern_for_removal(&self, name: &Name, latest: &Release) -> Option<String> {
        let old = latest.origin.as_ref()?;
        let is_other_environment = !self.environment.is_empty() && self.environment != old.environment;
        let stack = Stack { name: name.clone(), services: [].into() };
        self.concern(&stack, latest).filter(|_| {
            self.is_same_checkout(old).map_or(is_other_environment, |it| !it || is_other_environment)
        })
    }

    /// The reason to ask before `stack`, which comes from here, replaces `latest`.
    pub fn concern(&self, stack: &Stack, latest: &Release) -> Option<String> {
        let (old, name) = (latest.origin.as_ref()?, &stack.name);
        let repository = |image: &str| Reference::parse(image).repository();
        let is_known = |(service, definition): (&Name, &crate::service::spec::Definition)| {
            let image = template::image(&definition.spec).map(|it| it.0);
            let built = image.as_deref().is_some_and(|it| it.starts_with(crate::images::PREFIX));
            let same = |old: &super::Member| {
                built || old.image.as_deref().map(repository) == image.as_deref().map(repository)
            };
            latest.services.get(service).is_some_and(same)
        };
        let is_related = || self.directory == old.directory || stack.services.iter().any(is_known);
        if !self.is_same_checkout(old).unwrap_or_else(is_related) {
            return Some(format!(
                "The project {name} was deployed from {}, but these files are from {}. If they are another project, \
                 give it its own name with -p.",
                old.describe(),
                self.describe()
            ));
        }
        let list = |it: &Self| match it.environment.is_empty() {
            true => "the default files".to_owned(),
            false => format!(
                "the files for {}",
                Vec::from_iter(it.environment.iter().map(String::as_str)).join(", ")
            ),
        };
        (self.environment != old.environment).then(|| {
            format!(
                "The project {name} was deployed with {}, but now has {}. To run both, give one its own name with -p.",
                list(old),
                list(self)
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_spellings_of_a_remote_are_equal_and_have_no_credentials() {
        let urls = [
            "git@Example.com:team/shop.git",
            "https://ci:s3cret@example.com/team/shop",
            "ssh://git@example.com:2222/team/shop.git/",
            "https://example.com/team/shop.git?token=s3cret",
        ];
        for url in urls {
            assert_eq!(normalize_remote(url).as_deref(), Some("example.com/team/shop"), "{url}");
        }
        for local in ["/srv/git/shop", "../a:b", "file:///srv/git/shop", ""] {
            assert_eq!(normalize_remote(local), None, "{local}");
        }
    }

    #[test]
    fn only_another_checkout_or_environment_is_a_concern() {
        let origin = |text: &str| {
            let [repository, root, directory, files] = text.split(';').collect::<Vec<_>>()[..] else {
                panic!("{text}")
            };
            let role = |it: &str| {
                if it.ends_with("env") && !it.starts_with('/') { FileRole::OwnEnv } else { FileRole::Other }
            };
            let [repository, root_commit] =
                [repository, root].map(|it| Some(it.to_owned()).filter(|it| !it.is_empty()));
            let environment = environment(files.split_whitespace().map(|it| (it, role(it))));
            Origin { repository, root_commit, revision: None, directory: directory.into(), environment }
        };
        #[rustfmt::skip]
        let rows = [
            ("a shallow clone",      "h/a;1;deploy;",     "h/a;;deploy;",                   None),
            ("a renamed repository", "h/a;1;deploy;",     "h/b;1;deploy;",                  None),
            ("another team",         "h/a;1;deploy;",     "h/b;2;deploy;",                  Some("from deploy in h/a, but")),
            ("another shallow one",  "h/a;1;deploy;",     "h/b;;deploy;",                   Some("are from deploy in h/b")),
            ("a monorepo",           "h/a;1;a/deploy;",   "h/a;1;b/deploy;",                Some("b/deploy in h/a")),
            ("no remotes",           ";1;;",              ";2;;",                           Some("the repository 2")),
            ("no Git, elsewhere",    ";;/a/deploy;",      ";;/b/deploy;",                   Some("from /a/deploy")),
            ("staging's variables",  "h/a;1;;.env",       "h/a;1;;staging.env",             Some("default files, but now has the files for staging")),
            ("staging's override",   "h/a;1;;c.prod.yml", "h/a;1;;c.yml c.stage.yml",       Some("for production")),
            ("another customer",     "h/a;1;;acme.env",   "h/a;1;;initech.env",             Some("initech.env")),
            ("another spelling",     "h/a;1;;prod.env",   "h/a;1;;.env compose.production", None),
            ("a generated file",     "h/a;1;;/tmp/a.env", "h/a;1;;/tmp/b.env v2.yaml",      None),
        ];
        let stack = Stack { name: "deploy".parse().expect("a name"), services: [].into() };
        for (name, old, new, want) in rows {
            let concern =
                origin(new).concern(&stack, &Release { origin: Some(origin(old)), ..Release::default() });
            assert_eq!(concern.is_some(), want.is_some(), "{name}: {concern:?}");
            assert!(concern.iter().zip(want).all(|(got, want)| got.contains(want)), "{name}: {concern:?}");
        }
    }
}
