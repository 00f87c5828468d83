//! Mutation tests of the parsers.

use proa_test_mutation::{check_bytes, check_text};

use super::{project, service};
use crate::diagnostic::Report;
use crate::files::Source;
use crate::interpolate::{self, Environment};
use crate::output::to_json;
use crate::quantity::{format_duration, parse_bytes, parse_duration};
use crate::schema::Kind;
use crate::{Position, dotenv, parse_untyped};

#[test]
fn repaired_yaml_survives_a_round_trip() {
    let samples = [
        "a:\n  b: [\n1,\n2\n]\n",
        "a:\n  b: \"é\ny\"\n  c: 'it''s\nz'\n",
        "a: \"b\"# c\nd:\te\nf: [g, -]\n",
        "a: &x {b: 1}\nc:\n  <<: *x\n  d: |\n    text\n---\n- >-\n  end",
    ];
    let parse = |text: &str| {
        let (documents, _) = parse_untyped(&Position::default(), text).ok()?;
        Some(
            documents
                .iter()
                .map(|it| to_json(it, &Kind::Any).to_string().replace("$$", "$"))
                .collect::<Vec<_>>(),
        )
    };
    check_text(1000, &samples, |text| {
        let Some(documents) = parse(text) else { return false };
        for json in documents {
            assert_eq!(parse(&json), Some(vec![json]));
        }
        true
    });
}

#[test]
fn projects_are_translated_or_refused() {
    let samples = [
        "ports: ['80-81:90-91/udp', '[::]:53:53']\n    volumes: ['db:/a:ro', '/srv/b:/b']\nvolumes: {db: }",
        "command: sh -c 'echo \"a\"'\n    environment: [\"A=${SET}\"]\n    restart: on-failure:3",
        "healthcheck: {test: 'true', interval: 1m30s, retries: 3}\n    ulimits: {nofile: 9}\n    shm_size: 1g",
        "deploy: {replicas: 2, update_config: {delay: 1s}, resources: {limits: {cpus: 0.5, memory: 64m}}}",
        "labels: ['traefik.http.routers.a.rule=Host(`a`)']\n  b: {extends: web, labels: !reset [], links: ['web:w']}",
    ];
    let samples = samples.map(|keys| format!("services:\n  web:\n    image: nginx:1\n    {keys}\n"));
    check_bytes(600, &samples, |bytes| {
        let fixture = project(bytes);
        let is_valid = fixture.translate().is_ok();
        assert!(!is_valid || fixture.model()["services"].is_object());
        is_valid
    });
}

#[test]
fn interpolation_preserves_escaped_text_and_values() {
    let samples = ["a $A ${A} $$A", "${B:-${A:+x}} ${B-{y}}", "${A:?hint}${A?}${B+z}"];
    check_text(5000, &samples, |text| {
        let scope = Environment::from([("A".to_owned(), text.to_owned())]);
        let expand =
            |it: &str| interpolate::text(it, &[&scope], &Position::default(), &mut Report::default());
        assert_eq!(expand(&text.replace('$', "$$")).unwrap(), text);
        assert_eq!(expand("${A}").unwrap(), text);
        expand(text).is_ok()
    });
}

#[test]
fn dotenv_variables_survive_a_round_trip() {
    let parse = |text: &str| {
        let source = Source { text: text.to_owned(), start: Position::default() };
        dotenv::parse_raw(&source, &Environment::new(), &mut Environment::new());
        let mut variables = Environment::new();
        dotenv::parse(&source, &[], &mut variables, &mut Report::default()).ok().map(|()| variables)
    };
    let samples = ["# c\nexport A=1 # d\nB: ${A:-x}\nC\n", "A='a\n\\'$b'\nB=\"\\n\\0101\\$\\\"$A\"\n"];
    check_text(5000, &samples, |text| {
        let Some(variables) = parse(text) else { return false };
        let escape = |it: &str| it.replace('\\', "\\\\").replace('"', "\\\"").replace('$', "\\$");
        let lines: Vec<_> = variables.iter().map(|(name, it)| format!("{name}=\"{}\"", escape(it))).collect();
        assert_eq!(parse(&lines.join("\n")), Some(variables));
        true
    });
}

#[test]
fn sizes_have_only_known_units() {
    check_text(10_000, &["512m", "1.5GB", "1 GiB", "-1", "100b"], |text| {
        let Some(bytes) = parse_bytes(text) else { return false };
        let is_known = |c: char| c.is_ascii_whitespace() || "0123456789.+-ekmgtpib".contains(c);
        assert!(text.to_ascii_lowercase().chars().all(is_known));
        assert_eq!(parse_bytes(&bytes.to_string()), Some(bytes));
        true
    });
}

#[test]
fn durations_survive_a_round_trip() {
    check_text(10_000, &["1w2d3h", "1m30.5s", "100ms", "5µs", "7ns"], |text| {
        let Some(ns) = parse_duration(text) else { return false };
        assert!(text.chars().all(|c| "0123456789.wdhmsuµn".contains(c)));
        // Durations are computed in double precision.
        assert!((parse_duration(&format_duration(ns)).unwrap() - ns).abs() <= ns >> 50);
        true
    });
}

#[test]
fn mistyped_environment_items_do_not_reveal_secrets() {
    // The fixture asserts that no message contains the secret.
    check_text(600, &["A=${SECRET}", "A:${SECRET}", "A-${SECRET}"], |item| {
        service(&format!("environment: {}", serde_json::json!([item]))).translate().is_ok()
    });
}
