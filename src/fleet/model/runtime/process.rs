//! Additional processes in a running container, as `process` objects of the OCI runtime specification.

use serde_json::{Value, json};

/// A process with the user, environment and restrictions of the container's `main` process.
pub fn like_main(main: &Value, command: &[String]) -> Value {
    let mut process = main.clone();
    process["args"] = json!(command);
    process["terminal"] = json!(false);
    process
}

/// Gives the process a terminal of this size.
pub fn set_terminal(process: &mut Value, [rows, columns]: [u16; 2]) {
    process["terminal"] = json!(true);
    process["consoleSize"] = json!({"height": rows, "width": columns});
    set_variable(process, "TERM", "xterm");
}

/// Sets an environment variable.
pub fn set_variable(process: &mut Value, name: &str, value: &str) {
    let prefix = format!("{name}=");
    if let Some(variables) = process["env"].as_array_mut() {
        variables.retain(|variable| !variable.as_str().is_some_and(|text| text.starts_with(&prefix)));
        variables.push(json!(prefix + value));
    }
}

/// A user or group name that the container does not define.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("no entry for {0:?} in the container's {1}; specify an existing name or a numeric ID")]
pub struct UnknownName(String, &'static str);

/// Runs the process as `USER[:GROUP]`, given the container's `/etc/passwd` and `/etc/group`.
///
/// # Errors
/// [`UnknownName`].
pub fn set_user(process: &mut Value, wanted: &str, passwd: &str, groups: &str) -> Result<(), UnknownName> {
    let (user, group) = wanted.split_once(':').map_or((wanted, None), |(user, group)| (user, Some(group)));
    let account = rows(passwd, 6).find(|row| row[0] == user || row[2] == user);
    let (name, uid, gid, home) =
        account.map_or((user, user, "0", "/"), |row| (row[0], row[2], row[3], row[5]));
    let gid =
        group.map_or(gid, |group| rows(groups, 4).find(|row| row[0] == group).map_or(group, |row| row[2]));
    let number = |text: &str, file| text.parse::<u32>().map_err(|_| UnknownName(text.to_owned(), file));
    let (uid, gid) = (number(uid, "/etc/passwd")?, number(gid, "/etc/group")?);
    let memberships =
        rows(groups, 4).filter(|row| group.is_none() && row[3].split(',').any(|one| one == name));
    let additional: Vec<u32> = memberships.filter_map(|row| row[2].parse().ok()).chain([gid]).collect();
    process["user"] = json!({"uid": uid, "gid": gid, "additionalGids": additional, "umask": 0o022});
    let bounding = process["capabilities"]["bounding"].as_array().cloned().unwrap_or_default();
    let held = if uid == 0 { bounding.as_slice() } else { &[] };
    process["capabilities"] = json!({"bounding": bounding, "effective": held, "permitted": held});
    set_variable(process, "HOME", home);
    Ok(())
}

fn rows(text: &str, min_fields: usize) -> impl Iterator<Item = Vec<&str>> {
    text.lines().map(|line| line.split(':').collect::<Vec<_>>()).filter(move |row| row.len() >= min_fields)
}

/// The ID of the container that a cgroup of this name holds. Quadlet's have the longer prefix.
pub fn container_of_cgroup(name: &str) -> Option<&str> {
    let id = name.strip_prefix("libpod-payload-").or_else(|| name.strip_prefix("libpod-"))?;
    (id.len() == 64 && id.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}

/// The cgroups whose `cgroup.freeze` stops a container, from the text of its first process's `/proc/PID/cgroup`.
pub fn freezable_cgroups(text: &str) -> Vec<&str> {
    let path = text.lines().find_map(|line| line.strip_prefix("0::")).unwrap_or_default();
    let ancestors = std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0));
    ancestors.take_while(|path| path.split('/').any(|name| container_of_cgroup(name).is_some())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_containers_own_cgroups_are_freezable() {
        let own = format!("/system.slice/db@1.service/libpod-{}", "a".repeat(64));
        let text = format!("1:cpu:/\n0::{own}/init.scope\n");
        assert_eq!(freezable_cgroups(&text), [format!("{own}/init.scope"), own]);
        assert!(freezable_cgroups("0::/system.slice/db@1.service").is_empty());
    }

    #[test]
    fn users_resolve_in_the_container_and_only_root_has_capabilities() {
        for (user, want) in [
            ("app", Some(r#"[5,6,[7,6],[],["HOME=/app"]]"#)),
            ("5:staff", Some(r#"[5,7,[7],[],["HOME=/app"]]"#)),
            ("0", Some(r#"[0,0,[0],["CAP_KILL"],["HOME=/"]]"#)),
            ("nobody", None),
            ("app:none", None),
            ("", None),
        ] {
            let mut process = json!({"env": ["HOME=/old"], "capabilities": {"bounding": ["CAP_KILL"]}});
            let result = set_user(&mut process, user, "junk\napp:x:5:6::/app:/bin/sh", "staff:x:7:b,app");
            let (ids, capabilities) = (&process["user"], &process["capabilities"]["effective"]);
            let got = json!([ids["uid"], ids["gid"], ids["additionalGids"], capabilities, process["env"]]);
            assert_eq!(result.ok().map(|()| got.to_string()).as_deref(), want, "{user}");
        }
    }
}
