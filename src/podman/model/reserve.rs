//! Which commands may use the reserved blocks of `/var`, and on which mount they can be reserved.

/// Commands that free space, or show what takes it.
const CLEANUP: [&str; 12] =
    ["df", "images", "inspect", "kill", "list", "logs", "ls", "prune", "ps", "rm", "rmi", "stop"];

/// Commands that have subcommands, as in `docker volume rm`.
const GROUPS: [&str; 6] = ["builder", "container", "image", "network", "system", "volume"];

/// Whether podman's command line is one that must work on a full disk.
///
/// No command that mounts a container's root file system may be among them: overlayfs writes with the
/// groups of the process that mounted it.
pub fn is_cleanup(words: &[String]) -> bool {
    let mut words = words.iter().map(String::as_str);
    let command =
        words.next().and_then(|first| if GROUPS.contains(&first) { words.next() } else { Some(first) });
    command.is_some_and(|command| CLEANUP.contains(&command))
}

/// Whether `/var` is a whole ext4 file system, by the text of `/proc/self/mountinfo`.
///
/// If it is a bind mount of a directory, its mount options belong to somebody else's file system.
pub fn is_var_own_ext4(mountinfo: &str) -> bool {
    let is_var = |line: &&str| line.split(' ').nth(4) == Some("/var");
    mountinfo
        .lines()
        .rfind(is_var)
        .is_some_and(|line| line.split(' ').nth(3) == Some("/") && line.contains(" - ext4 "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_cleanup_may_use_the_reserve() {
        let check = |line: &str| is_cleanup(&line.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        for line in
            ["rm -f web", "volume rm data", "system prune -a", "rmi nginx", "container stop web", "ps"]
        {
            assert!(check(line), "{line}");
        }
        for line in
            ["", "volume", "start rm", "container start web", "restart web", "exec rm ls", "cp a web:/"]
        {
            assert!(!check(line), "{line}");
        }
    }

    #[test]
    fn only_a_whole_file_system_is_remounted() {
        let whole = "30 25 254:9 / /var rw,noatime shared:2 - ext4 /dev/vda9 rw\n";
        let directory = "31 25 254:0 /srv/m1 /var rw - ext4 /dev/sda rw\n";
        assert!(is_var_own_ext4(whole));
        assert!(!is_var_own_ext4(directory));
        assert!(!is_var_own_ext4(&format!("{whole}{directory}")));
        assert!(!is_var_own_ext4(
            "30 25 0:9 / /var rw - tmpfs tmpfs rw\n25 1 254:0 / / rw - ext4 /dev/sda rw\n"
        ));
    }
}
