//! The commands that read a snapshot file or a data directory.

use std::path::{Path, PathBuf};

use proa_etcd_member::log_dir;
use proa_etcd_member::node::{NewMember, is_member};
use proa_etcd_member::snapshot::{Hash, Past, Restore, Snapshot, defragment, restore as make};
use proa_etcd_server::config::Cluster;
use serde_json::json;

use super::only_file;
use crate::etcdctl::print::{Format, Printer, human_bytes, line, table};
use crate::etcdctl::{Context, args::Args, emit, failure::Failure};

/// Revisions that are left out by default: at 10 000 writes a second it takes
/// more than a day to write so many, so that no watcher can have seen a
/// revision behind it. Source: the figure in etcd's guide to recovery.
const BUMP: i64 = 1_000_000_000;

pub fn check(path: &Path) -> Result<(), Failure> {
    let saved = Snapshot::open(path).and_then(|snapshot| snapshot.check(Hash::Checked));
    saved.map_err(|error| Failure::error(error.to_string()))
}

pub async fn status(context: &Context) -> Result<(), Failure> {
    print_status(&context.args, context.printer.format)
}

pub fn print_status(args: &Args, format: Format) -> Result<(), Failure> {
    Printer { format, hex: false, value_only: false }.refuse(&[Format::Protobuf])?;
    let path = only_file(args)?;
    let found = Snapshot::open(path).and_then(|snapshot| snapshot.summary());
    let found = found.map_err(|error| Failure::error(error.to_string()))?;
    let size = i64::try_from(found.total_bytes).unwrap_or(i64::MAX);
    let row = vec![
        format!("{:x}", found.hash),
        found.revision.to_string(),
        found.total_keys.to_string(),
        human_bytes(size),
    ];
    emit(&match format {
        Format::Json => line(&json!({
            "hash": found.hash, "revision": found.revision, "totalKey": found.total_keys, "totalSize": size,
        })),
        Format::Fields => format!(
            "\"Hash\" : {}\n\"Revision\" : {}\n\"Keys\" : {}\n\"Size\" : {size}\n",
            found.hash, found.revision, found.total_keys
        ),
        Format::Table => table(&["HASH", "REVISION", "TOTAL KEYS", "TOTAL SIZE"], &[row]),
        Format::Simple | Format::Protobuf => row.join(", ") + "\n",
    });
    Ok(())
}

fn past(args: &Args) -> Result<Past, Failure> {
    let is_marked = args.is_on("mark-compacted");
    Ok(match args.get("bump-revision") {
        // `--mark-compacted=false` alone still bumps.
        None if is_marked || args.get("mark-compacted").is_none() => Past::GivenUp(BUMP),
        None => Past::Bumped(BUMP),
        Some(_) => match args.number("bump-revision", 0)? {
            0 if is_marked => {
                return Err(Failure::args(
                    "--mark-compacted required --bump-revision to be set to a positive value",
                ));
            }
            0 => Past::Kept,
            by if by < 0 => return Err(Failure::args("--bump-revision must not be negative")),
            by if is_marked => Past::GivenUp(by),
            by => Past::Bumped(by),
        },
    })
}

pub async fn restore(context: &Context) -> Result<(), Failure> {
    restore_file(&context.args)
}

pub fn restore_file(args: &Args) -> Result<(), Failure> {
    let file = only_file(args)?;
    let past = past(args)?;
    let text = |name, otherwise: &str| args.get(name).unwrap_or(otherwise).to_owned();
    let name = text("name", "default");
    let urls = text("initial-advertise-peer-urls", "http://localhost:2380");
    let cluster = text("initial-cluster", "default=http://localhost:2380");
    let Cluster(cluster) = cluster.parse().map_err(|right: String| {
        Failure::args(format!("invalid argument {cluster:?} for \"--initial-cluster\" flag: {right}"))
    })?;
    let data_dir = args.get("data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned);
    let data_dir = PathBuf::from(data_dir);
    let wal_dir = args.get("wal-dir").filter(|path| !path.is_empty());
    let wanted = Restore {
        file: file.to_owned(),
        log_dir: wal_dir.and_then(|path| log_dir::elsewhere(&data_dir, Path::new(path))),
        data_dir,
        member: NewMember {
            name,
            peer_urls: urls.split(',').map(|url| url.trim_end_matches('/').to_owned()).collect(),
            token: text("initial-cluster-token", "etcd-cluster"),
            cluster,
        },
        hash: if args.is_on("skip-hash-check") { Hash::Skipped } else { Hash::Checked },
        past,
    };
    let found = make(&wanted).map_err(|error| Failure::error(error.to_string()))?;
    let (dir, head) = (wanted.data_dir.display(), found.head);
    let gone = match head.compact_revision {
        revision if revision > 0 => format!(", history compacted before revision {revision}"),
        _ => String::new(),
    };
    emit(&format!("Snapshot restored into {dir} at revision {}{gone}\n", head.revision));
    Ok(())
}

/// `defrag --data-dir`.
pub fn defrag_offline(args: &Args) -> Result<(), Failure> {
    let data_dir = args.get("data-dir").filter(|path| !path.is_empty());
    let data_dir = Path::new(data_dir.ok_or_else(|| Failure::flag("defrag requires --data-dir=DIRECTORY"))?);
    let path = data_dir.display();
    if !is_member(data_dir) && data_dir.join("member/snap/db").exists() {
        emit(&format!(
            "Nothing to defragment: {path} holds upstream etcd's data, and migration drops its free pages\n"
        ));
        return Ok(());
    }
    let sizes =
        defragment(data_dir).map_err(|error| Failure::error(format!("cannot defragment: {error}")))?;
    let [before, after] = [sizes.before_bytes, sizes.after_bytes]
        .map(|bytes| human_bytes(i64::try_from(bytes).unwrap_or(i64::MAX)));
    emit(&format!("Finished defragmenting {path}: {before} before, {after} after\n"));
    Ok(())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::etcdctl::snapshot::RESTORE;

    #[test]
    fn the_past_is_given_up_unless_told_otherwise() {
        #[rustfmt::skip]
        let rows = [
            ("f",                                    Past::GivenUp(BUMP)),
            ("f --mark-compacted=false",             Past::Bumped(BUMP)),
            ("f --bump-revision 5",                  Past::Bumped(5)),
            ("f --bump-revision=5 --mark-compacted", Past::GivenUp(5)),
            ("f --bump-revision=0",                  Past::Kept),
        ];
        for (line, want) in rows {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(past(&Args::parse(&words, RESTORE).unwrap()).unwrap(), want, "{line}");
        }
    }
}
