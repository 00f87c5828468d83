//! The resolved model.

use serde_json::json;

use super::{project, service};

#[test]
fn values_resolve_as_in_docker_compose() {
    #[rustfmt::skip]
    let cases = [
        ("user: $SET-${SET}-$NO-$$SET-$1",               json!("v-v--$$SET-$$1")),
        ("user: ${EMPTY:-a}${EMPTY-b}${NO-c}",           json!("ac")),
        ("user: ${EMPTY:+a}${EMPTY+b}${NO+c}${EMPTY?}",  json!("b")),
        ("user: ${NO:-${SET:-${NO:?}}}${NO:-{{.A}}}",    json!("v{{.A}}")),
        ("user: $COMPOSE_PROJECT_NAME$PWD",              json!("shop/src/shop")),
        ("user:\ta",                                     json!("a")),
        ("user: 'a'#comment",                            json!("a")),
        ("user: \"a\nb\"",                               json!("a b")),
        ("command: [\na, -,\n'b'\n]",                    json!(["a", "-", "b"])),
        (r#"command: a "b \" c" 'd\e' f\ g '' x#y"#,     json!(["a", "b \" c", "d\\e", "f g", "", "x#y"])),
        ("command: a $$(b c) 2>d",                       json!(["a", "$$(b c)"])),
        ("environment: [SET, NO, A=1, A=b=c]",           json!({"SET": "v", "NO": null, "A": "b=c"})),
        ("environment: {A: 010, B: 1.50, C: yes, D: 1e6}", json!({"A": "8", "B": "1.5", "C": "yes", "D": "1e+06"})),
        ("labels: {<<: [{a: 1, b: 1}, {b: 2, c: 2}], a: }", json!({"a": "", "b": "1", "c": "2"})),
        ("extra_hosts: ['b:::1', 'a=[::2]']",            json!(["a=::2", "b=::1"])),
        ("mem_limit: 1.5 GiB",                           json!("1610612736")),
        ("stop_grace_period: 1d90s",                     json!("24h1m30s")),
        ("volumes: ['~/a:/b/:z']",                       json!([{"type": "bind", "source": "/home/me/a", "target": "/b", "bind": {"selinux": "z"}}])),
    ];
    for (keys, want) in cases {
        assert_eq!(service(keys).model()["services"]["web"][keys.split(':').next().unwrap()], want, "{keys}");
    }
}

#[test]
fn a_final_block_scalar_ends_as_the_file_does() {
    for (end, want) in [("", "a"), ("\n", "a\n"), ("\n# comment", "a\n")] {
        assert_eq!(project(format!("x-a: |\n  a{end}")).model()["x-a"], want);
    }
}

#[test]
fn env_files_support_quotes_comments_and_references() {
    let text = "# c\nexport A = a b # c\nB='$A\\n'\nC=\"$A\\n\\$A\nz\" # c\nD: d#d\nSET\nNO\n";
    let fixture = service("env_file: [a, {path: raw, format: raw}]").with("a", text).with("raw", "R='$A' #");
    let want = json!({"A": "a b", "B": "$$A\\n", "C": "a b\n$$A\nz", "D": "d#d", "SET": "v", "R": "'$$A' #"});
    assert_eq!(fixture.model()["services"]["web"]["environment"], want);
    service("")
        .with(".env", "A='1\n2'\nB=\"hunter2")
        .assert_refused(".env:3: the quoted value is not closed");
}

#[test]
fn files_saved_on_windows_give_the_same_model() {
    let encodings: [fn(String) -> Vec<u8>; 3] = [
        String::into_bytes,
        |text| text.encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |text| text.encode_utf16().flat_map(u16::to_be_bytes).collect(),
    ];
    for encode in encodings {
        let save = |text: &str| encode(format!("\u{feff}{}", text.replace('\n', "\r\n")));
        assert_eq!(project(save("x-a: |\n  $A\n  b\n")).with(".env", save("A=é\n")).model()["x-a"], "é\nb\n");
    }
    project("a:\u{a0}b\nc: d").assert_refused("line 1 contains a no-break space");
    project(b"a:\n  \xe9").assert_refused("compose.yaml:2: invalid UTF-8");
}

#[test]
fn options_override_variables_which_override_files() {
    let variables =
        "SET=file\nCOMPOSE_FILE=compose.yaml:b.yaml\nCOMPOSE_PROFILES=p\nCOMPOSE_PROJECT_NAME=env";
    let mut fixture = service("user: $SET\n\nname: My.App").with(".env", variables).with("other.env", "");
    fixture = fixture.with("b.yaml", "services: {b: {image: b, profiles: [p]}}");
    let summary = |model: serde_json::Value| {
        json!([model["name"], model["services"]["web"]["user"], model["services"]["b"]["image"]])
    };
    assert_eq!(summary(fixture.model()), json!(["env", "v", "b"]));
    (fixture.options.project, fixture.options.profiles) = (Some("flag".into()), vec!["q".into()]);
    assert_eq!(summary(fixture.model()), json!(["flag", "v", null]));
    (fixture.options.project, fixture.options.env_files) = (None, vec!["other.env".into()]);
    assert_eq!(summary(fixture.model()), json!(["myapp", "v", null]));
}

#[test]
fn the_name_is_found_from_a_subdirectory_without_required_variables() {
    let mut fixture = service("user: ${NO:?}").with("sub/file", "");
    fixture.options.working_directory.push_str("/sub");
    assert_eq!(crate::project_name(&fixture.options, &fixture).unwrap().as_str(), "shop");
    fixture.options.files = vec![".".into()];
    fixture.assert_refused("no Compose file found in /src/shop/sub");
}

#[test]
fn errors_name_the_line_and_cause_but_no_value() {
    #[rustfmt::skip]
    let cases = [
        ("image: again",               "4: key image is already defined on line 3"),
        ("enviroment: []",             "4: services.web.enviroment: unknown key; did you mean environment?"),
        ("x-proa: {at_most_one: yes}", "4: services.web.x-proa.at_most_one: unknown key"),
        ("ports:",                     "4: services.web.ports: the value is missing"),
        ("ports:\n- 80\n- $SECRET",    "6: services.web.ports: expected [[ADDRESS:]"),
        ("mem_limit: $SECRET",         "4: services.web.mem_limit: expected a size"),
        ("command: a '$SECRET",        "4: services.web.command: expected balanced quotes"),
        ("environment: [A: $SECRET]",  "4: services.web.environment: expected a mapping or a list of strings"),
        ("user: hunter2${A",           "4: invalid interpolation: ${ is not closed"),
        ("user: ${EMPTY:?set it}",     "4: required variable EMPTY has no value: set it"),
        ("env_file: no.env",           "4: cannot read env_file no.env"),
        ("depends_on: [db]",           "4: services.web: depends on undefined service db"),
        ("depends_on: [web]",          "4: dependency cycle: web -> web"),
        ("volumes: ['data:/data']",    "4: services.web.volumes: \"data\" is not defined"),
        ("links: [db]\n\n  db: {image: db, profiles: [p]}", "4: services.web: depends on service db, whose profile"),
    ];
    for (keys, want) in cases {
        service(keys).assert_refused(&format!("compose.yaml:{want}"));
    }
}

#[test]
fn the_printed_file_keeps_an_explicit_rw() {
    for (option, want) in [(":rw", Some("read_only: false")), (":ro", Some("read_only: true")), ("", None)] {
        let fixture = service(&format!("volumes: ['./a:/a{option}']")).with("a", "");
        let printed = crate::load(&fixture.options, &fixture, &mut Vec::new()).unwrap().to_yaml();
        assert_eq!(printed.find("read_only").and_then(|at| printed[at..].lines().next()), want, "{printed}");
    }
}
