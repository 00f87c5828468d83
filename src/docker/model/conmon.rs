//! The command line with which podman starts conmon, the monitor of a container. Source: conmon(8).

/// conmon's arguments.
pub struct Arguments<'a>(pub &'a [String]);

impl Arguments<'_> {
    /// The value of an option, such as `-c`.
    pub fn value(&self, option: &str) -> Option<&str> {
        self.0.windows(2).find(|pair| pair[0] == option).map(|pair| pair[1].as_str())
    }

    /// Whether it monitors a `podman exec` session instead of a container.
    pub fn is_exec(&self) -> bool {
        self.value("--exec-process-spec").is_some()
    }

    /// Whether the container is removed when it exits.
    pub fn removes(&self) -> bool {
        self.0.iter().any(|argument| argument == "--rm")
    }

    /// The log file, if there is one and it has a size limit.
    pub fn limited_log(&self) -> Option<&str> {
        self.value("--log-size-max").and(self.value("-l")?.strip_prefix("k8s-file:"))
    }

    /// The arguments with `wrapper` in front of the exit command.
    pub fn wrap_exit_command(&self, wrapper: &[&str]) -> Vec<String> {
        let mut arguments = self.0.to_vec();
        if let Some(at) = arguments.iter().position(|argument| argument == "--exit-command") {
            let inserted = wrapper.iter().flat_map(|word| [word, "--exit-command-arg"]).map(str::to_owned);
            arguments.splice(at + 1..at + 1, inserted);
        }
        arguments
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_exit_command_becomes_an_argument_of_its_wrapper() {
        let words = crate::words("-c 1 --exit-command podman --exit-command-arg cleanup");
        let wrapped = Arguments(&words).wrap_exit_command(&["a", "b"]).join(" ");
        assert_eq!(
            wrapped.replace("--exit-command-arg", "+"),
            "-c 1 --exit-command a + b + podman + cleanup"
        );
    }
}
