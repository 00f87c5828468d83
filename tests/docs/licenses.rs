//! The licenses of the crates in the binary.

#[test]
fn every_linked_crate_has_an_allowed_license() {
    let components = proa_release::sbom::crates::linked().unwrap_or_else(|error| panic!("{error}"));
    for name in ["tokio", "rocksdb", "jemalloc", "zstd"] {
        let texts = components.iter().filter(|it| it.name == name).map(|it| it.texts.len());
        assert!(texts.clone().count() > 0 && texts.min() > Some(0), "{name} has no license text");
    }
    assert!(components.iter().all(|it| it.name != "proptest"), "a test dependency is listed");
}
