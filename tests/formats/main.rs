//! Provisioning formats, through the loader with the daemons' real settings and through `proactl config validate`.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod command;
mod encryption;
mod includes;
mod mutation;
mod network;
mod platforms;
mod refusals;
mod translation;

use std::io::Write;

use proa_base::settings::Program;
use proa_provision_model::{Config, Diagnostic, Loaded, Loader, Remote};

const PROGRAMS: [&Program; 4] = [
    &proa_base::machine::MACHINE,
    &proa_etcd_server::settings::PROGRAM,
    &proa_fleet_registry::config::PROGRAM,
    &proa_update_engine::settings::PROGRAM,
];

/// Runs `add` on a loader that finds each of the `served` files at `http://s.invalid/NAME`.
fn load_with(
    served: &[(&str, &str)],
    add: impl FnOnce(&mut Loader) -> Result<(), Diagnostic>,
) -> Result<Loaded, String> {
    let mut fetch = |remote: &Remote| {
        let file = served.iter().find(|(name, _)| remote.url == format!("http://s.invalid/{name}"));
        file.map(|(_, text)| Some(text.as_bytes().to_vec())).ok_or("not found".to_owned())
    };
    let mut loader = Loader::new(&PROGRAMS, &mut fetch);
    add(&mut loader).map_err(|error| error.to_string())?;
    Ok(loader.finish())
}

fn load(bytes: impl AsRef<[u8]>) -> Result<Loaded, String> {
    load_with(&[], |it| it.user_data("f", bytes.as_ref()))
}

fn sample(name: &str) -> String {
    std::fs::read_to_string(format!("tests/formats/samples/{name}")).unwrap()
}

fn cloud_config(body: &str) -> String {
    format!("#cloud-config\n{body}")
}

fn ignition(body: &str) -> String {
    format!("{{\"ignition\": {{\"version\": \"3.4.0\"}},\n{body}}}")
}

fn text(config: &Config, path: &str) -> String {
    let entry = config.files.get(path).unwrap_or_else(|| panic!("no {path} in {:?}", config.files.keys()));
    entry.parts().iter().map(|it| String::from_utf8_lossy(it.bytes().unwrap())).collect()
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

#[track_caller]
fn assert_warnings(loaded: &Loaded, want: &[&str]) {
    let got: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    assert!(
        got.len() == want.len() && got.iter().zip(want).all(|(got, want)| got.contains(want)),
        "{got:#?}"
    );
}

#[track_caller]
fn assert_refused(result: Result<Loaded, String>, want: &str) {
    assert!(result.as_ref().is_err_and(|error| error.contains(want)), "expected {want:?}: {result:?}");
}
