//! Which API a command line of `etcdctl` is written for.
//!
//! Either has been the usual one, and scripts and units of both times do not say which they mean.
//! The first of these rules that knows an answer counts:
//!
//! 1. `ETCDCTL_API=2` and `ETCDCTL_API=3`.
//! 2. A command that one API alone has: `set`, `ls`, `rm` and so on are of version 2, `put` and `del`
//!    of version 3.
//! 3. A flag that version 2 alone has: `--peers`, `-C`, `--sort`, `--recursive`.
//! 4. All else is of version 3, but for `get KEY` and `watch KEY` without any flag, or variable that
//!    version 3 alone has (`ETCDCTL_CACERT`). There a key that the v3 keyspace has is of version 3. Of
//!    another one
//!    * `get` prints the value that the v2 tree has. If that has none either, version 3 prints nothing
//!      and succeeds; only in a service, and for a key that begins with `/`, version 2 fails, since
//!      units wait by `until etcdctl get /KEY`.
//!    * `watch` waits for both. If the first change is one of the v2 tree, it prints the value and
//!      ends; if it is one of the v3 keyspace, it prints that and all later ones.

use super::args::{self, argument_places};
use super::{COMMANDS, v2};

/// A version of the API, with the commands and flags of its time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dialect {
    /// `ETCDCTL_API=2`.
    V2,
    /// `ETCDCTL_API=3`.
    V3,
}

/// What words and environment say; `None` if the store is to be asked.
///
/// # Errors
/// `ETCDCTL_API` names no version.
pub fn by_words(
    words: &[String],
    variable: impl Fn(&str) -> Option<String>,
) -> Result<Option<Dialect>, String> {
    let variable = |name: &str| variable(name).filter(|value| !value.is_empty());
    match variable("ETCDCTL_API").as_deref() {
        None => {}
        Some("2") => return Ok(Some(Dialect::V2)),
        Some("3") => return Ok(Some(Dialect::V3)),
        Some(other) => return Err(format!("unsupported API version ETCDCTL_API={other}: expected 2 or 3")),
    }
    if let [command, key] = words
        && matches!(command.as_str(), "get" | "watch")
        && !key.is_empty()
        && !key.starts_with('-')
        && !newer_variables().any(|name| variable(&name).is_some())
    {
        return Ok(None);
    }
    let places = super::places(words).or_else(|| v2::places(words));
    let places = places.unwrap_or_else(|| argument_places(words, &[args::tables(&[]), v2::tables(&[])]));
    let at = |number: usize| places.get(number).map(|place| words[*place].as_str());
    let is_older = match (at(0), v2::flags_at(at)) {
        (Some(word), Some(_)) if is_older_word(word) => true,
        (Some(_), None) => false,
        (_, own) => {
            let newer = super::named(at).map_or(&[][..], |command| command.flags);
            let (older, newer) = (v2::tables(own.unwrap_or_default()), args::tables(newer));
            let flags = words.iter().take_while(|word| *word != "--");
            flags.into_iter().any(|word| older.flag(word).is_some() && newer.flag(word).is_none())
        }
    };
    Ok(Some(if is_older { Dialect::V2 } else { Dialect::V3 }))
}

/// Those of the flags that version 3 alone has, and the key of a `watch`.
fn newer_variables() -> impl Iterator<Item = String> {
    let older = v2::tables(&[]).global;
    let newer = args::GLOBAL.iter().filter(|flag| !older.iter().any(|known| known.name == flag.name));
    newer.map(|flag| flag.name).chain(["watch-key"]).map(super::variable)
}

/// What a `get` means, by who holds its key and the caller's control groups, as `/proc/self/cgroup` has them.
pub fn by_holder(key: &str, holder: Option<Dialect>, groups: &str) -> Dialect {
    let waits = key.starts_with('/') && is_service(groups);
    holder.unwrap_or(if waits { Dialect::V2 } else { Dialect::V3 })
}

/// Whether systemd runs this as part of a service, and not for a person: whose shell may be on the
/// console, or below a `user@1000.service`.
fn is_service(groups: &str) -> bool {
    let is_persons = |name: &str| name.starts_with("console-shell@") || name.starts_with("user@");
    groups.split(['/', '\n']).any(|name| name.ends_with(".service") && !is_persons(name))
}

fn is_older_word(word: &str) -> bool {
    !COMMANDS.iter().any(|command| command.words[0] == word)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Dialect::{V2, V3};

    #[test]
    fn words_and_environment_say_which_api_is_meant() {
        #[rustfmt::skip]
        let rows = [
            // One API alone has the command.
            ("",                  "set /a 1",                                 Ok(Some(V2))),
            ("",                  "set /a 1 --ttl 60",                        Ok(Some(V2))),
            ("",                  "--ttl 60 set /a 1",                        Ok(Some(V2))),
            ("",                  "-o=json -C=a:1 ls",                        Ok(Some(V2))),
            ("",                  "ls",                                       Ok(Some(V2))),
            ("",                  "--peers 127.0.0.1:4001 rm /a",             Ok(Some(V2))),
            ("",                  "-C http://127.0.0.1:4001 mkdir /a",        Ok(Some(V2))),
            ("",                  "--no-sync -o json --endpoint=a:1 mk /a 1", Ok(Some(V2))),
            ("",                  "--endpoints a:1 cluster-health",           Ok(Some(V2))),
            ("",                  "exec-watch /a -- sh -c true",              Ok(Some(V2))),
            ("",                  "put a 1",                                  Ok(Some(V3))),
            ("",                  "lock set ls -r",                           Ok(Some(V3))),
            ("",                  "-w json --endpoints a:1 del ls",           Ok(Some(V3))),
            ("",                  "--name set snapshot restore a",            Ok(Some(V3))),
            ("",                  "-wjson --limit 1 get /a",                  Ok(Some(V3))),
            ("",                  "compact 3",                                Ok(Some(V3))),
            ("",                  "nonsense",                                 Ok(Some(V3))),
            ("",                  "",                                         Ok(Some(V3))),
            ("",                  "--help",                                   Ok(Some(V3))),
            // Both have it, and a flag decides.
            ("",                  "get --quorum /a",                          Ok(Some(V2))),
            ("",                  "get /a --sort",                            Ok(Some(V2))),
            ("",                  "--peers a:1 get /a",                       Ok(Some(V2))),
            ("",                  "watch --recursive /a",                     Ok(Some(V2))),
            ("",                  "watch -f /a",                              Ok(Some(V2))),
            ("",                  "get --prefix /a",                          Ok(Some(V3))),
            ("",                  "get /a --print-value-only",                Ok(Some(V3))),
            ("",                  "--endpoints a:1 get /a",                   Ok(Some(V3))),
            ("",                  "get /a -w json",                           Ok(Some(V3))),
            ("",                  "get --help",                               Ok(Some(V3))),
            ("",                  "get --sort-by KEY a",                      Ok(Some(V3))),
            ("",                  "get a b",                                  Ok(Some(V3))),
            ("",                  "watch a -- cmd -r -f",                     Ok(Some(V3))),
            ("",                  "member list",                              Ok(Some(V3))),
            ("",                  "--no-sync member list",                    Ok(Some(V2))),
            ("",                  "member promote 1",                         Ok(Some(V3))),
            ("",                  "role grant r --path /a --read",            Ok(Some(V2))),
            ("",                  "role grant r read a",                      Ok(Some(V3))),
            ("",                  "user remove u",                            Ok(Some(V3))),
            ("",                  "-u root:pw auth enable",                   Ok(Some(V2))),
            // The store knows.
            ("",                  "get /a",                                   Ok(None)),
            ("",                  "get a",                                    Ok(None)),
            ("",                  "watch /a",                                 Ok(None)),
            ("ETCDCTL_PEERS=a:1", "get /a",                                   Ok(None)),
            // The environment does.
            ("ETCDCTL_API=",      "get /a",                                   Ok(None)),
            ("ETCDCTL_API=2",     "get /a",                                   Ok(Some(V2))),
            ("ETCDCTL_API=2",     "put a 1",                                  Ok(Some(V2))),
            ("ETCDCTL_API=3",     "get /a",                                   Ok(Some(V3))),
            ("ETCDCTL_API=3",     "set /a 1",                                 Ok(Some(V3))),
            ("ETCDCTL_WRITE_OUT=json", "get /a",                              Ok(Some(V3))),
            ("ETCDCTL_WATCH_KEY=b", "watch /a",                               Ok(Some(V3))),
            ("ETCDCTL_CACERT=ca.pem", "get /a",                               Ok(Some(V3))),
            ("ETCDCTL_ENDPOINTS=a:1", "get /a",                               Ok(None)),
            ("ETCDCTL_CACERT=ca.pem", "set /a 1",                             Ok(Some(V2))),
            ("ETCDCTL_API=4",     "set /a 1", Err("unsupported API version ETCDCTL_API=4: expected 2 or 3".to_owned())),
        ];
        for (environment, line, want) in rows {
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let variable = |name: &str| {
                let (given, value) = environment.split_once('=')?;
                (given == name).then(|| value.to_owned())
            };
            assert_eq!(by_words(&words, variable), want, "{environment} etcdctl {line}");
        }
    }

    #[test]
    fn whoever_holds_the_key_answers() {
        let unit = "12:pids:/system.slice/web.service\n0::/system.slice/web.service\n";
        let console = "0::/system.slice/system-console\\x2dshell.slice/console-shell@ttyS0.service\n";
        let desktop = "0::/user.slice/user-1000.slice/user@1000.service/app.slice/terminal.scope\n";
        #[rustfmt::skip]
        let rows = [
            ("/a", Some(V3), unit,                             V3),
            ("/a", Some(V2), unit,                             V2),
            ("/a", Some(V2), console,                          V2),
            ("/a", None,     unit,                             V2),
            ("/a", None,     "0::/system.slice/a.service/sub", V2),
            ("a",  None,     unit,                             V3),
            ("/a", None,     console,                          V3),
            ("/a", None,     desktop,                          V3),
            ("/a", None,     "0::/\n",                         V3),
            ("/a", None,     "",                               V3),
        ];
        for (key, holder, groups, want) in rows {
            assert_eq!(by_holder(key, holder, groups), want, "{key} {holder:?} {groups}");
        }
    }
}
