//! Finds the programs that a shell script runs and the image lacks. This is a heuristic, not a shell parser.

/// The names in the image's `/usr/bin`. `tests/machine/image_files.rs` compares them with the image.
const PROGRAMS: &str = include_str!("programs.txt");
const BUILTINS: &str = "alias break builtin case cd command continue declare disown done esac eval exit export fi for \
    function getopts hash let local mapfile popd pushd read readarray readonly return select set shift shopt source \
    trap type typeset ulimit umask unalias unset wait";
/// Words that are followed by a command.
const PREFIXES: &str = "! { do elif else env exec if nohup sudo then time until while";
/// Programs by which scripts decide whether a disk is blank.
const DISK_PROBES: &str =
    "dumpe2fs file gdisk lvs mountpoint parted pvdisplay pvs sgdisk vgs xfs_admin xfs_info";

fn is_in(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|it| it == word)
}

/// The script without the bodies of its here-documents.
fn without_documents(script: &str) -> String {
    let (mut lines, mut kept) = (script.lines(), String::new());
    while let Some(line) = lines.next() {
        kept.extend([line, "\n"]);
        let rest =
            line.split_once("<<").map_or("", |(_, it)| it.trim_start_matches(['-', ' ', '"', '\'', '\\']));
        let end: String = rest.chars().take_while(|it| it.is_alphanumeric() || *it == '_').collect();
        if !end.is_empty() {
            lines.find(|it| it.trim() == end);
        }
    }
    kept
}

/// The words of each simple command, without quotes.
fn commands(script: &str) -> Vec<String> {
    let script = without_documents(script);
    let (mut characters, mut commands, mut command) = (script.chars().peekable(), Vec::new(), String::new());
    // The enclosing command and its quote, for each open parenthesis.
    let (mut quote, mut outer) = (None, Vec::new());
    while let Some(character) = characters.next() {
        match (character, quote) {
            _ if quote == Some(character) => quote = None,
            ('\\', None | Some('"')) => {
                command.extend(characters.next().filter(|it| *it != '\n').map(|_| '\\'))
            }
            ('(', None | Some('"')) if quote.is_none() || command.ends_with('$') => {
                let is_data = command.ends_with(['=', '%']) || characters.peek() == Some(&'(');
                outer.push((
                    std::mem::replace(&mut command, if is_data { "%" } else { "" }.into()),
                    quote.take(),
                ));
            }
            (_, Some(_)) => command.push(if character.is_whitespace() { '%' } else { character }),
            ('"' | '\'', None) => quote = Some(character),
            ('#', None) if command.chars().last().is_none_or(char::is_whitespace) => {
                while characters.next_if(|it| *it != '\n').is_some() {}
            }
            (')', None) => match outer.pop() {
                Some((enclosing, its_quote)) => {
                    commands.push(std::mem::replace(&mut command, enclosing + "()"));
                    quote = its_quote;
                }
                // It ends a pattern of `case`.
                None => command.clear(),
            },
            ('\n' | ';' | '|' | '&' | '`', None) if !command.starts_with('%') => {
                commands.push(std::mem::take(&mut command))
            }
            _ => command.push(character),
        }
    }
    commands
}

/// The missing programs in `part` of a script. Functions and programs that the script installs do not count.
pub fn missing_programs(part: &str, script: &str) -> Vec<String> {
    let mut missing = Vec::new();
    for command in commands(part) {
        let Some(word) = command.split_whitespace().find(|it| !it.contains('=') && !is_in(PREFIXES, it))
        else {
            continue;
        };
        let name = ["/bin/", "/sbin/", "/usr/bin/", "/usr/sbin/"]
            .iter()
            .find_map(|it| word.strip_prefix(it))
            .unwrap_or(word);
        let is_name = name.starts_with(|it: char| it.is_ascii_lowercase())
            && name.chars().all(|it| it.is_ascii_alphanumeric() || "-_.".contains(it));
        let definitions = ["NAME()", "NAME ()", "function NAME", "/opt/bin/NAME", "/local/bin/NAME"];
        let is_defined = || definitions.iter().any(|it| script.contains(&it.replace("NAME", name)));
        if is_name && !is_in(PROGRAMS, name) && !is_in(BUILTINS, name) && !is_defined() {
            crate::builder::push_unique(&mut missing, name);
        }
    }
    missing
}

/// The warning about a missing program.
///
/// # Errors
/// The script may take its failure for a blank disk.
pub fn review(program: &str, script: &str) -> Result<String, String> {
    if is_in(DISK_PROBES, program)
        && ["mkfs", "mke2fs", "mkswap", "wipefs"].iter().any(|it| script.contains(it))
    {
        return Err(format!(
            "Proa has no {program}, so this could format a disk that holds data; use fs_setup or blkid"
        ));
    }
    Ok(format!("the command will fail, because Proa has no {program}"))
}

#[cfg(test)]
mod tests {
    #[test]
    fn programs_are_found_only_in_command_position() {
        for (script, want) in [
            ("file -s /dev/sdb | grep -q ext4 || mkfs.ext4 /dev/sdb", "file"),
            ("if [ \"$(sudo /usr/bin/file -b $d)\" = data ]; then A='x y' 'apt' update; fi", "file apt"),
            ("echo 'a; git' \"b | git\" \\\n git 2>&1 # it's; git\ncd /; perl", "perl"),
            ("cat <<-'END' >/a\nserver {\nEND\nnginx", "nginx"),
            ("log() { echo; }\nlog a; list=(one\ntwo); echo $((count + 1)) $(date) git", ""),
            ("case $1 in\n start) ls;;\nesac; curl -o /opt/bin/tool x; tool; ./own; $tool", ""),
        ] {
            assert_eq!(super::missing_programs(script, script).join(" "), want, "{script}");
        }
    }
}
