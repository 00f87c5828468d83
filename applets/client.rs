//! The daemons' settings as the client-only build knows them: by name, without the code that validates their values.

use std::sync::LazyLock;

use proa_base::settings::{Program, Setting, checks};

/// Blocks of a line `NAME NAMESPACE VARIABLE`, and for each setting `NAME value|switch [REASON FOR NO EFFECT]`.
const TABLE: &str = include_str!("client_settings.txt");

pub static KNOWN: LazyLock<Vec<&Program>> =
    LazyLock::new(|| TABLE.split("\n\n").map(|it| &*Box::leak(Box::new(program(it)))).collect());

fn program(block: &'static str) -> Program {
    let mut lines = block.lines().map(|line| {
        let mut fields = line.splitn(3, ' ');
        [(); 3].map(|()| fields.next().unwrap_or_default())
    });
    let [name, cmdline, env] = lines.next().unwrap_or_default();
    let setting = |[name, kind, help]: [&'static str; 3]| Setting {
        name,
        default: "",
        help,
        switch: kind == "switch",
        check: checks::any,
    };
    Program { name, cmdline, env, settings: Vec::from_iter(lines.map(setting)).leak() }
}

#[cfg(all(test, feature = "machine"))]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    fn render(programs: &[&Program]) -> String {
        let setting = |it: &Setting| {
            let line = format!(
                "{} {} {}",
                it.name,
                if it.switch { "switch" } else { "value" },
                it.without_effect().map_or("", |_| it.help)
            );
            format!("{}\n", line.trim_end())
        };
        let block = |it: &&Program| {
            format!(
                "{} {} {}\n{}",
                it.name,
                it.cmdline,
                it.env,
                String::from_iter(it.settings.iter().map(setting))
            )
        };
        Vec::from_iter(programs.iter().map(block)).join("\n")
    }

    #[test]
    fn the_client_knows_the_same_settings_as_a_machine() {
        let want = render(&crate::KNOWN);
        if std::env::var_os("PROA_WRITE_DOCS").is_some() {
            return std::fs::write("client_settings.txt", want).unwrap();
        }
        assert!(
            render(&KNOWN) == want,
            "applets/client_settings.txt is outdated: rerun with PROA_WRITE_DOCS=1"
        );
    }
}
