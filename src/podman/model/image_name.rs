//! Names of images, as people write them and as the store of images has them.

/// What `name` may be called in the store: `redis` is `docker.io/library/redis:latest`, or
/// an image made on this machine.
pub fn candidates(name: &str) -> Vec<String> {
    let first = name.split('/').next().unwrap_or_default();
    let has_registry = name.contains('/') && (first.contains(['.', ':']) || first == "localhost");
    let last = name.rsplit('/').next().unwrap_or_default();
    let tag = if last.contains([':', '@']) { "" } else { ":latest" };
    if has_registry {
        let name =
            name.strip_prefix("index.docker.io/").map_or(name.to_owned(), |rest| format!("docker.io/{rest}"));
        return vec![format!("{name}{tag}")];
    }
    let library = if name.contains('/') { "" } else { "library/" };
    vec![format!("docker.io/{library}{name}{tag}"), format!("localhost/{name}{tag}")]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_name_is_dockers() {
        #[rustfmt::skip]
        let cases = [
            ("redis",                   "docker.io/library/redis:latest localhost/redis:latest"),
            ("redis:3",                 "docker.io/library/redis:3 localhost/redis:3"),
            ("me/app",                  "docker.io/me/app:latest localhost/me/app:latest"),
            ("quay.io/me/app",          "quay.io/me/app:latest"),
            ("10.0.0.1:5000/app",       "10.0.0.1:5000/app:latest"),
            ("localhost/app:1",         "localhost/app:1"),
            ("index.docker.io/me/app",  "docker.io/me/app:latest"),
            ("me/app@sha256:01",        "docker.io/me/app@sha256:01 localhost/me/app@sha256:01"),
        ];
        for (name, want) in cases {
            assert_eq!(candidates(name).join(" "), want, "{name}");
        }
    }
}
