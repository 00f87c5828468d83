//! Input that would take unbounded time or memory.

use super::{project, service};

fn repeat(count: usize, line: impl Fn(usize, usize) -> String) -> String {
    (0..count).map(|index| line(index, index + 1) + "\n").collect()
}

#[test]
fn yaml_beyond_the_limits_is_refused() {
    project("#".repeat((1 << 20) + 1)).assert_refused("larger than 1 MiB");
    project("[".repeat(100_000)).assert_refused("more than 64 levels");
    project("- ".repeat(100_000)).assert_refused("more than 64 levels");
    project(format!("a: &a 1\nb: [{}]", "*a, ".repeat(10_001))).assert_refused("more than 10000 aliases");
    project("a: &a [*a]").assert_refused("inside its own anchor");
    let deep = repeat(70, |this, next| format!("a{next}: &a{next} [*a{this}]"));
    project(format!("a: &a0 1\n{deep}")).assert_refused("more than 64 levels");
    let doubling = repeat(40, |this, next| format!("a{next}: &a{next} [*a{this}, *a{this}]"));
    project(format!("a: &a0 1\n{doubling}")).assert_refused("exceeds 32 MiB");
}

#[test]
fn variables_and_port_ranges_cannot_expand_without_bound() {
    service("").with(".env", format!("A=x\n{}", "A=$A$A\n".repeat(60))).assert_refused("exceeds 32 MiB");
    service(&format!("user: {}{}", "${A:-".repeat(99), "}".repeat(99))).assert_refused("more than 16 levels");
    service("ports: [1-40000, 1-40000/udp]").assert_refused("at most 65535 ports");
}

#[test]
fn cycles_and_long_chains_are_refused() {
    project("include: [a.yaml]").with("a.yaml", "include: [compose.yaml]").assert_refused("include: cycle");
    service("extends: web").assert_refused("compose.yaml:4: extends: cycle");
    service("extends: {file: compose.yaml, service: web}").assert_refused("extends: cycle");
    let chain = repeat(40, |this, next| format!("  s{this}: {{extends: s{next}}}"));
    project(format!("services:\n{chain}")).assert_refused("more than 32 levels");
    let doubling = (0..20).fold(project("include: [f0]").with("f20", "services: {}"), |all, level| {
        all.with(&format!("f{level}"), format!("include: [f{0}, f{0}]", level + 1))
    });
    doubling.assert_refused("more than 2000 files");
}

#[test]
fn shipped_files_are_limited() {
    service("volumes: ['./big:/big:ro']").with("big/file", vec![0; 8 << 20]).assert_refused("exceed 8 MiB");
}
