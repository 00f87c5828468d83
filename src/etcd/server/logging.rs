//! Where log lines go: `--log-outputs`, and files that begin anew when they are large or old.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proa_base::settings::{Settings, Source};

use crate::config::BadConfig;

/// The value of `--log-rotation-config-json`, with etcd's defaults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rotation {
    /// Bytes that a file may have.
    max_bytes: u64,
    /// How long earlier files are kept; zero for ever.
    max_age: Duration,
    /// How many earlier files are kept; 0 for all.
    max_backups: usize,
    /// Whether earlier files were to be compressed, which they are not.
    wants_gzip: bool,
}

impl FromStr for Rotation {
    type Err = String;

    /// Source: the JSON names of lumberjack's `Logger`, which etcd hands the text to.
    fn from_str(text: &str) -> Result<Self, String> {
        let wrong = || "expected {\"maxsize\": MB, \"maxage\": DAYS, \"maxbackups\": FILES}".to_owned();
        let json: serde_json::Value = match text {
            "" => serde_json::json!({}),
            text => serde_json::from_str(text).map_err(|_| wrong())?,
        };
        let fields = json.as_object().ok_or_else(wrong)?;
        let number = |name: &str| match fields.get(name) {
            None => Ok(0),
            Some(value) => value.as_u64().ok_or_else(wrong),
        };
        let megabytes = match number("maxsize")? {
            0 => 100,
            megabytes => megabytes,
        };
        Ok(Self {
            max_bytes: megabytes.saturating_mul(1 << 20),
            max_age: Duration::from_secs(number("maxage")?.saturating_mul(86_400)),
            max_backups: usize::try_from(number("maxbackups")?).map_err(|_| wrong())?,
            wants_gzip: fields.get("compress").and_then(serde_json::Value::as_bool).unwrap_or(false),
        })
    }
}

/// One place for log lines.
#[derive(Debug)]
enum Output {
    Stderr,
    Stdout,
    File(Mutex<LogFile>),
}

#[derive(Debug)]
struct LogFile {
    path: PathBuf,
    file: File,
    bytes: u64,
    rotation: Option<Rotation>,
}

/// The outputs of this process, for lines that are not [`tracing`]'s.
static OUTPUTS: OnceLock<Arc<Vec<Output>>> = OnceLock::new();

/// Starts logging as the settings have it.
///
/// # Errors
/// A file that cannot be written, named.
pub fn start(settings: &Settings) -> Result<(), BadConfig> {
    let level = if settings.is_on("debug") { "debug" } else { settings.get("log-level") };
    let level = match level.to_lowercase().as_str() {
        // What ends the process is told in any case.
        "dpanic" | "panic" | "fatal" => "error".to_owned(),
        level => level.to_owned(),
    };
    let rotation = settings.is_on("enable-log-rotation").then(|| settings.parsed("log-rotation-config-json"));
    let mut names = settings.list("log-outputs");
    if settings.source("log-outputs") == Source::Default && !settings.get("log-output").is_empty() {
        names = settings.list("log-output");
    }
    names.sort();
    names.dedup();
    let outputs: Vec<Output> = names.iter().map(|name| open(name, rotation)).collect::<Result<_, _>>()?;
    if outputs.is_empty() || matches!(outputs[..], [Output::Stderr]) {
        proa_base::log::start(&level);
    } else {
        let outputs = Arc::clone(OUTPUTS.get_or_init(|| Arc::new(outputs)));
        proa_base::log::start_to(
            &level,
            Arc::new(move |line| outputs.iter().for_each(|output| output.take(line))),
        );
    }
    let files = names.iter().any(|name| !is_stream(name));
    match rotation {
        Some(_) if !files => {
            tracing::warn!("--enable-log-rotation has no effect: --log-outputs does not include a file")
        }
        Some(Rotation { wants_gzip: true, .. }) => {
            tracing::warn!(
                "--log-rotation-config-json: compression is not supported; rotated log files \
                 stay uncompressed"
            );
        }
        Some(_) | None => {}
    }
    Ok(())
}

/// Says something on stderr, whatever the level is, and in the log files.
pub fn say(line: &str) {
    eprintln!("{line}");
    note(line);
}

/// Says something in the log files alone: it is on stderr already.
pub fn note(line: &str) {
    let line = format!("{line}\n");
    let outputs = OUTPUTS.get().into_iter().flat_map(|outputs| outputs.iter());
    outputs
        .filter(|output| !matches!(output, Output::Stderr))
        .for_each(|output| output.take(line.as_bytes()));
}

/// Source: etcd's `setupLogging`; `systemd/journal` is where stderr of a service goes.
fn is_stream(name: &str) -> bool {
    matches!(name, "default" | "stderr" | "/dev/stderr" | "systemd/journal" | "stdout" | "/dev/stdout")
}

fn open(name: &str, rotation: Option<Rotation>) -> Result<Output, BadConfig> {
    match name {
        "stdout" | "/dev/stdout" => return Ok(Output::Stdout),
        name if is_stream(name) => return Ok(Output::Stderr),
        _ => {}
    }
    let path = PathBuf::from(name.strip_prefix("file://").unwrap_or(name));
    let opened = append_to(&path).and_then(|file| Ok((file.metadata()?.len(), file)));
    let (bytes, file) = opened.map_err(|error| {
        BadConfig::new(format!("--log-outputs: cannot write {}: {error}", path.display()))
    })?;
    Ok(Output::File(Mutex::new(LogFile { path, file, bytes, rotation })))
}

fn append_to(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).open(path)
}

impl Output {
    /// A line that cannot be written is lost: a full disk must not end the store.
    fn take(&self, line: &[u8]) {
        let _ = match self {
            Self::Stderr => io::stderr().write_all(line),
            Self::Stdout => io::stdout().write_all(line).and_then(|()| io::stdout().flush()),
            Self::File(file) => {
                file.lock().unwrap_or_else(PoisonError::into_inner).take(line, SystemTime::now())
            }
        };
    }
}

impl LogFile {
    fn take(&mut self, line: &[u8], now: SystemTime) -> io::Result<()> {
        let bytes = line.len() as u64;
        if let Some(rotation) = self.rotation.filter(|rotation| self.bytes + bytes > rotation.max_bytes)
            && self.bytes > 0
        {
            self.begin_anew(rotation, now)?;
        }
        self.bytes += bytes;
        self.file.write_all(line)
    }

    /// The file gets the time in its name, and those that are too many or too old go.
    fn begin_anew(&mut self, rotation: Rotation, now: SystemTime) -> io::Result<()> {
        let since = now.duration_since(UNIX_EPOCH).unwrap_or_default();
        fs::rename(&self.path, self.path.with_file_name(earlier_name(&self.path, since)))?;
        (self.file, self.bytes) = (append_to(&self.path)?, 0);
        let mut earlier = Vec::new();
        let folder = self.path.parent().filter(|folder| !folder.as_os_str().is_empty());
        for entry in fs::read_dir(folder.unwrap_or(Path::new(".")))? {
            let entry = entry?;
            if is_earlier(&self.path, &entry.file_name().to_string_lossy()) {
                earlier.push((entry.path(), entry.metadata()?.modified()?));
            }
        }
        // The time is in the name.
        earlier.sort();
        let kept = if rotation.max_backups == 0 { earlier.len() } else { rotation.max_backups };
        let too_many = earlier.len().saturating_sub(kept);
        for (at, (path, modified)) in earlier.iter().enumerate() {
            let age = now.duration_since(*modified).unwrap_or_default();
            if at < too_many || (!rotation.max_age.is_zero() && age > rotation.max_age) {
                fs::remove_file(path)?;
            }
        }
        Ok(())
    }
}

/// `etcd-2026-12-20T10-58-13.250.log` for `etcd.log`. Source: lumberjack's `backupName`.
fn earlier_name(path: &Path, since_1970: Duration) -> String {
    let (stem, ending) = parts(path);
    let time = proa_base::utc::utc(since_1970.as_secs()).replace(' ', "T").replace(':', "-");
    format!("{stem}-{time}.{:03}{ending}", since_1970.subsec_millis())
}

/// Whether [`earlier_name`] has made this name for `path`.
fn is_earlier(path: &Path, name: &str) -> bool {
    let (stem, ending) = parts(path);
    let rest = name.strip_prefix(&stem).and_then(|rest| rest.strip_prefix('-'));
    let time = rest.and_then(|rest| rest.strip_suffix(&ending));
    let is_of_time = |c: char| c.is_ascii_digit() || matches!(c, '-' | 'T' | '.');
    time.is_some_and(|time| time.len() == "2026-12-20T10-58-13.250".len() && time.chars().all(is_of_time))
}

fn parts(path: &Path) -> (String, String) {
    let text = |part: Option<&std::ffi::OsStr>| part.unwrap_or_default().to_string_lossy().into_owned();
    let ending = text(path.extension());
    (text(path.file_stem()), if ending.is_empty() { ending } else { format!(".{ending}") })
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn rotation_is_read_as_etcd_writes_it() {
        let rotation = |max_mib: u64, max_days: u64, max_backups, wants_gzip| Rotation {
            max_bytes: max_mib << 20,
            max_age: Duration::from_secs(max_days * 86_400),
            max_backups,
            wants_gzip,
        };
        #[rustfmt::skip]
        let rows = [
            ("",                                                                                                Ok(rotation(100, 0, 0, false))),
            (r#"{"maxsize": 100, "maxage": 0, "maxbackups": 0, "localtime": false, "compress": false}"#,        Ok(rotation(100, 0, 0, false))),
            (r#"{"maxsize":1,"maxage":7,"maxbackups":3,"compress":true}"#,                                      Ok(rotation(1, 7, 3, true))),
            ("1",                                                                                               Err(())),
            (r#"{"maxsize":"1"}"#,                                                                              Err(())),
        ];
        for (text, want) in rows {
            assert_eq!(text.parse::<Rotation>().map_err(drop), want, "{text}");
        }
    }

    #[test]
    fn a_file_that_is_full_begins_anew_and_the_oldest_go() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("etcd.log");
        fs::write(folder.path().join("etcd-notes.log"), "mine").unwrap();
        let rotation = Rotation { max_bytes: 10, max_age: Duration::ZERO, max_backups: 2, wants_gzip: false };
        let mut log = LogFile { file: append_to(&path).unwrap(), path, bytes: 0, rotation: Some(rotation) };
        for second in 0..5 {
            log.take(format!("line {second}\n").as_bytes(), UNIX_EPOCH + Duration::from_secs(second))
                .unwrap();
        }
        let mut all: Vec<(String, String)> = fs::read_dir(folder.path())
            .unwrap()
            .map(|entry| entry.unwrap())
            .map(|entry| {
                (entry.file_name().into_string().unwrap(), fs::read_to_string(entry.path()).unwrap())
            })
            .collect();
        all.sort();
        let want = [
            ("etcd-1970-01-01T00-00-03.000.log", "line 2\n"),
            ("etcd-1970-01-01T00-00-04.000.log", "line 3\n"),
            ("etcd-notes.log", "mine"),
            ("etcd.log", "line 4\n"),
        ];
        assert_eq!(all, want.map(|(name, text)| (name.to_owned(), text.to_owned())));
    }
}
