//! Removal of confidential values from a health check's output, which viewers read in the journal.

use crate::service::container::Confidential;

/// Shorter values, such as `1` or `on`, occur in any text.
const MIN_SECRET_BYTES: usize = 4;
/// The length of the logged output.
const MAX_CHARACTERS: usize = 500;

/// The start of `output` on one line, without any line of a variable, label, shipped file, secret or
/// command argument, and without the passwords of URLs among them.
pub fn redact(output: &str, confidential: &Confidential, secrets: &[Vec<u8>]) -> String {
    let Confidential {
        environment,
        labels,
        entrypoint,
        command,
        health_check,
        readiness,
        post_start,
        pre_stop,
        dump_command,
        verify_command,
        // The container never sees them.
        routes: _,
        files,
    } = confidential;
    // The program's name is needed to understand "not found".
    let arguments =
        [(entrypoint, 1), (command, 1), (dump_command, 1), (verify_command, 1), (&health_check.test, 2)];
    let arguments = arguments.into_iter().chain(readiness.iter().map(|check| (&check.test, 2)));
    let hooks = post_start.iter().chain(pre_stop).flat_map(|hook| hook.environment.values());
    let arguments = arguments.flat_map(|(words, skip)| words.iter().flatten().skip(skip));
    let texts =
        environment.values().chain(labels.values()).chain(arguments).chain(hooks).map(String::as_bytes);
    let files = files.values().filter_map(|file| Some(&file.content.as_ref()?.0)).chain(secrets);
    let mut is_hidden = vec![false; output.len()];
    for value in texts.chain(files.map(Vec::as_slice)).map(String::from_utf8_lossy) {
        let parts = value.lines().flat_map(|line| [line.trim(), url_password(line).unwrap_or_default()]);
        for part in parts.filter(|part| part.len() >= MIN_SECRET_BYTES) {
            output.match_indices(part).for_each(|(start, _)| is_hidden[start..start + part.len()].fill(true));
        }
    }
    let mut redacted = String::new();
    for (index, character) in output.char_indices().take(MAX_CHARACTERS) {
        if !is_hidden[index] {
            redacted.push(if character.is_control() { ' ' } else { character });
        } else if index == 0 || !is_hidden[index - 1] {
            redacted += "[redacted]";
        }
    }
    redacted.trim().to_owned()
}

fn url_password(text: &str) -> Option<&str> {
    Some(text.split_once("://")?.1.rsplit_once('@')?.0.split_once(':')?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_of_a_secret_remains() {
        let variables = [("A", "abcdef"), ("B", "defghi"), ("C", "1"), ("D", "pg://me:hunter2@db")];
        let environment = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
        let confidential = Confidential { environment, ..Confidential::default() };
        let check = |output: &str| redact(output, &confidential, &[b"first\nsecond\n".to_vec()]);
        assert_eq!(check("é abcdefghi 1\nsecond hunter2\n"), "é [redacted] 1 [redacted] [redacted]");
        assert!(check(&format!("{}abcdef", "x".repeat(MAX_CHARACTERS - 3))).ends_with("x[redacted]"));
    }
}
