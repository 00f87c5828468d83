//! Dump commands that fail if any of their programs does.
//!
//! A pipeline has the status of its last program, so `pg_dump | gzip` succeeds without a database. dash, the `sh` of
//! Debian 12 and Ubuntu, has no `pipefail`.

/// Runs the script `$1` with the first shell that has `pipefail`, starting with `$0`. Otherwise it runs `$2`.
const LAUNCHER: &str = r#"for shell in "$0" bash; do
if "$shell" -c 'set -o pipefail' 2>/dev/null; then exec "$shell" -eo pipefail -c "$1"; fi
done
exec "$0" -ec "$2""#;
const REFUSAL: &str = "echo 'the shell cannot detect a failure in these pipelines; use a single pipeline, or an image \
                       with bash' >&2; exit 2";
const SHELLS: [&str; 4] = ["sh", "ash", "dash", "bash"];

/// The command to run in place of a user's.
pub fn strict(command: Vec<String>) -> Vec<String> {
    match &command[..] {
        [shell, flag, script]
            if flag == "-c" && SHELLS.iter().any(|it| shell.rsplit('/').next() == Some(it)) =>
        {
            [shell, "-c", LAUNCHER, shell, script, &without_pipefail(script)].map(str::to_owned).to_vec()
        }
        _ => command,
    }
}

/// The same script for a shell without `pipefail`: each failing part of a pipeline kills that shell.
fn without_pipefail(script: &str) -> String {
    let (script, mut parts, mut start) = (script.trim(), Vec::new(), 0);
    let (mut quote, mut is_escaped, mut is_compound, mut has_inner_pipe) = (None, false, false, false);
    let mut substitutions = 0_usize;
    for (index, letter) in script.char_indices() {
        let (before, after) = (&script[..index], &script[index + letter.len_utf8()..]);
        match (quote, letter) {
            _ if std::mem::take(&mut is_escaped) => {}
            (Some(mark), _) if letter == mark => quote = None,
            (Some('\''), _) => {}
            (_, '\\') => is_escaped = true,
            (_, '(') if before.ends_with('$') => substitutions += 1,
            (_, ')') if substitutions > 0 => substitutions -= 1,
            (_, '|') if substitutions > 0 => has_inner_pipe = true,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(letter),
            (None, '|') if before.ends_with('|') || after.starts_with('|') => is_compound = true,
            (None, '|') => parts.push(&script[std::mem::replace(&mut start, index + 1)..index]),
            (None, '&') if before.ends_with(['>', '<']) => {}
            (None, '\n') if script[start..index].trim().is_empty() => {}
            (None, ';' | '&' | '\n' | '(' | '`' | '#') => is_compound = true,
            (None, _) => {}
        }
    }
    match (parts.is_empty(), is_compound) {
        _ if has_inner_pipe => REFUSAL.to_owned(),
        (true, _) => script.to_owned(),
        (false, true) => REFUSAL.to_owned(),
        (false, false) => {
            parts.push(&script[start..]);
            Vec::from_iter(parts.iter().map(|part| format!("{{ {} || kill -KILL $$; }}", part.trim())))
                .join(" | ")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pipeline_is_split_only_where_the_shell_would() {
        let guarded = |a: &str, b: &str| format!("{{ {a} || kill -KILL $$; }} | {{ {b} || kill -KILL $$; }}");
        #[rustfmt::skip]
        let rows = [
            ("dump | gzip\n",            guarded("dump", "gzip")),
            ("dump 2>&1 |\n gzip",       guarded("dump 2>&1", "gzip")),
            ("a 'x|y' \\| \"|\" | b",    guarded("a 'x|y' \\| \"|\"", "b")),
            ("a -p\"$(cat f)\" | b",     guarded("a -p\"$(cat f)\"", "b")),
            ("a || b; c",                "a || b; c".to_owned()),
            ("cd x && a | b",            REFUSAL.to_owned()),
            ("a \"$(b | c)\"",           REFUSAL.to_owned()),
        ];
        for (script, want) in rows {
            assert_eq!(without_pipefail(script), want, "{script}");
        }
    }

    #[test]
    fn only_a_shell_is_wrapped() {
        let length = |line: &str| strict(line.split(' ').map(str::to_owned).collect()).len();
        assert_eq!(["/bin/sh -c a", "bash -c a", "psql -c a", "pg_dump"].map(length), [6, 6, 3, 1]);
    }
}
