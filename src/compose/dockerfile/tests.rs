use super::*;

fn adapted(text: &str) -> Result<Adapted, String> {
    let (options, directories) = (["--build-arg=B=given".to_owned()], ["files".to_owned()]);
    adapt(
        text,
        Build { options: &options, directories: &directories, cache_epoch: "", is_link: &|it| it == "link" },
    )
}

#[test]
fn images_are_found_as_the_builder_names_them() {
    #[rustfmt::skip]
    let rows = [
        ("# FROM no\nfrom --platform=$P go:1 as Make\r\nFROM make\nCOPY --from=make a b\nCOPY --from=tools a b", "go:1 tools"),
        ("FROM \\\r\n# why\n\n  base\nRUN --mount=type=bind,from=tools true",                                    "base tools"),
        ("ARG B=other T=\"1\"\nARG I=$B:$T\nFROM ${I}\nARG T=2\nFROM a:$T-slim\nFROM b:${U:-3}",                 "a:1-slim b:3 given:1"),
        ("ARG I=app:1-slim\nFROM ${I%-slim}\nRUN <<END\nFROM no\nEND",                                           "app:1"),
    ];
    for (text, want) in rows {
        let images = BTreeSet::from_iter(adapted(text).expect(text).images.into_values());
        assert_eq!(Vec::from_iter(images).join(" "), want, "{text}");
    }
}

#[test]
fn podman_gets_what_docker_means() {
    #[rustfmt::skip]
    let rows = [
        ("COPY --from=a \\\n --link a b\nRUN cp --link a b",   "COPY --from=a a b\nRUN cp --link a b\n"),
        ("COPY --exclude=private --exclude=*.md ./app/ /app", "COPY --exclude=app/private --exclude=app/*.md ./app/ /app\n"),
        ("COPY --exclude=private . /app",                     "COPY --exclude=private . /app\n"),
        ("RUN --mount=target=/s make",                        "RUN --mount=type=bind,target=/s make\n"),
        ("RUN --mount=source=link,target=/s make",            "ARG _proa_input_digest=1\nRUN --mount=type=bind,source=link,target=/s make\n"),
        ("RUN --mount=type=cache,target=/c,uid=9 make",       "RUN --mount=type=cache,target=/c,uid=9,id=/c-9 make\n"),
        ("SHELL [\"bash\", \"-c\"]\nCMD a \"b\"",             "CMD [\"bash\",\"-c\",\"a \\\"b\\\"\"]\n"),
        ("EXPOSE 53/tcp\nEXPOSE 53/udp",                      "EXPOSE 53/tcp 53/udp\n"),
        ("USER app\nWORKDIR /w",                              "WORKDIR /w\nCOPY --from=proa-empty --chown=app . ./\n"),
        ("ARG n=1\nFROM ONE",                                 "FROM one\nARG n=1\n"),
        ("ENV p=/a/b.c.d\nENV x=${p##*/} y=${p%.*} z=${p/a/e}", "ENV x=b.c.d y=/a/b.c z=/e/b.c.d\n"),
        ("ENV x='${p#a}' y=\\${p#a}\nRUN echo ${p#a}",        "ENV x='${p#a}' y=\\${p#a}\nRUN echo ${p#a}\n"),
        ("COPY <<-'A' /a\n\t# b \\\n\tA\nRUN echo $((1 << 2))", "COPY <<-'A' /a\n\t# b \\\nA\nRUN echo $((1 << 2))\n"),
    ];
    for (text, want) in rows {
        let got = adapted(&format!("FROM base AS one\n{text}")).expect(text).text;
        assert!(got.ends_with(want), "{text}\n{got}");
    }
}

#[test]
fn a_cache_key_has_what_podman_leaves_out() {
    let first_lines = |text: String| {
        let text = adapted(&format!("FROM base\n{text}")).expect("it is valid").text;
        Vec::from_iter(
            text.lines().filter(|it| it.contains("<<") || it.contains("_proa_")).map(str::to_owned),
        )
    };
    for template in [
        "RUN <<END\necho #\nEND",
        "RUN cat <<'END' >a\n#\nEND",
        "ARG v=#\nENV x=$v",
        "ARG v=#\nCOPY a /${v}/",
    ] {
        assert_ne!(
            first_lines(template.replace('#', "1")),
            first_lines(template.replace('#', "2")),
            "{template}"
        );
    }
    assert_eq!(first_lines("ARG v=1\nCOPY a b\nENV x=$PATH".into()), [""; 0]);
}

#[test]
fn what_podman_would_do_differently_is_refused_with_its_line() {
    #[rustfmt::skip]
    let rows = [
        ("COPY --parents a/b /",                    "line 2: COPY: podman does not support --parents"),
        ("COPY --chmod=+x a /",                     "octal"),
        ("COPY --exclude=a b c /",                  "one source directory"),
        ("ADD --keep-git-dir=true https://h/r /",   "--keep-git-dir"),
        ("ADD https://h/r.git#main /r",             "additional_contexts"),
        ("ADD --chown=1 a.tar.gz /",                "run chown"),
        ("RUN --mount=type=secret,id=a,env=A make", "/run/secrets/ID"),
        ("ENV v=1\nARG v=2",                        "line 3: ARG: podman would keep"),
        ("ENV x=${PATH##*:}",                       "cannot evaluate ${PATH##*:}"),
        ("ARG v\nENV x=${v:?pass it}",              "v is not set: pass it"),
        ("FROM files",                              "cannot start from the context"),
        ("RUN <<END\ntrue",                         "END has no end"),
    ];
    for (text, want) in rows {
        let error = adapted(&format!("FROM base\n{text}")).expect_err(text);
        assert!(error.contains(want), "{text}: {error}");
    }
    assert!(adapted("FROM base AS a\nARG B\nENV B=$B\nFROM a\nARG B").is_ok());
}

mod mutation {
    #[test]
    fn no_dockerfile_panics() {
        let seed = "ARG I=a/b\nFROM ${I%%/*} AS s\nARG I\nENV a=\"é\" \\\n b=${I/a/c}\nRUN --mount=from=s,source=link <<-'E'\n\tx\n\tE\n\
                    USER 1\nWORKDIR /w\nCOPY --exclude=!a --link b/ c\nSHELL [\"sh\"]\nCMD a\nFROM s\n";
        proa_test_mutation::check_text(20_000, &[seed], |text| super::adapted(text).is_ok());
    }
}
