//! Feeds: each way to be wrong has its own message.

use super::{release, rooted, sign};
use crate::hash::Sha256;
use crate::metadata::feed::{BYTES_MAX, Entry, Feed, File, HISTORY, Position, Reader};
use crate::metadata::{Envelope, KeySet};

const DAY: u64 = 86_400;
const READER: Reader = Reader {
    app: "app",
    seen: Position { epoch: 1, sequence: 7 },
    now_unix_s: 101 * DAY,
    server_unix_s: None,
};

pub fn entry(version: &str) -> Entry {
    Entry {
        channel: "stable".into(),
        architecture: "x86_64".into(),
        version: version.parse().expect("a version"),
        minimum: "0".parse().expect("a version"),
        published_unix_s: 100 * DAY,
        is_security: true,
        fixes: vec!["openssl 3.5.10-1".into()],
        metadata: File { name: "release.json".into(), size_bytes: 1, sha256: Sha256::of(b"") },
        files: Default::default(),
    }
}

fn trusted() -> KeySet {
    rooted(1, 1, 100)
}

pub fn feed() -> Feed {
    let (issued_unix_s, expires_unix_s, releases) = (100 * DAY, 114 * DAY, vec![entry("0.2.0")]);
    Feed {
        app: "{app}".into(),
        sequence: 7,
        issued_unix_s,
        expires_unix_s,
        keys: trusted(),
        releases,
        withdrawn: Vec::new(),
    }
}

pub fn signed(feed: &Feed, key: u8, keys: Vec<Envelope>) -> Vec<u8> {
    let envelope = Envelope { keys, ..sign(serde_json::to_vec(feed).expect("JSON"), &[key]) };
    envelope.render_within(BYTES_MAX).expect("small").into_bytes()
}

#[test]
fn each_bad_feed_has_its_own_message() {
    let good = signed(&feed(), 1, vec![]);
    let changed = |change: fn(&mut Feed)| {
        let mut feed = feed();
        change(&mut feed);
        signed(&feed, 1, vec![])
    };
    let rotated = |signers: &[u8]| {
        signed(&Feed { sequence: 1, ..feed() }, 2, vec![sign(rooted(2, 2, 100).render(), signers)])
    };
    let at = |day: u64, server: Option<u64>| Reader {
        now_unix_s: day * DAY,
        server_unix_s: server.map(|it| it * DAY),
        ..READER
    };
    let release = sign(release().render().expect("a release"), &[1]).render().expect("small").into_bytes();
    #[rustfmt::skip]
    let cases = [
        ("the same again",         good.clone(),                    READER,             "Ok"),
        ("a new key counts anew",  rotated(&[2, 100]),              READER,             "Ok"),
        ("a wrong server's clock", good.clone(),                    at(101, Some(900)), "Ok"),
        ("replayed",               changed(|it| it.sequence = 6),   READER,             "is older than one"),
        ("expired",                good.clone(),                    at(114, None),      "expired on 1970-04-25"),
        ("the server agrees",      good.clone(),                    at(200, Some(200)), "expired on"),
        ("clock ahead",            good.clone(),                    at(200, Some(101)), "clock is ahead"),
        ("clock behind",           good.clone(),                    at(99, None),       "clock is behind"),
        ("truncated",              good[..good.len() - 1].to_vec(), READER,             "is truncated"),
        ("empty",                  Vec::new(),                      READER,             "truncated after 0 bytes"),
        ("oversized",              vec![b'x'; BYTES_MAX + 1],       READER,             "exceeds the limit"),
        ("a login page",           b"\n<!DOCTYPE html>".to_vec(),   READER,             "a web page"),
        ("a stranger's",           signed(&Feed { keys: rooted(1, 9, 99), ..feed() }, 9, vec![]), READER, "not signed by a key"),
        ("the root key's",         signed(&feed(), 100, vec![]),    READER,             "not signed by a key"),
        ("a thief's key set",      rotated(&[1, 2]),                READER,             "only the root key may"),
        ("a release",              release,                         READER,             "its type is not"),
        ("another application",    changed(|it| it.app.push('2')),  READER,             "is for application"),
        ("a path",                 changed(|it| it.releases[0].metadata.name = "../a".into()), READER, "may contain only"),
        ("an escape sequence",     changed(|it| it.releases[0].fixes[0].push('\x1b')),         READER, "printable ASCII"),
    ];
    for (name, bytes, reader, want) in cases {
        let result = Feed::authenticate(&bytes, &trusted()).and_then(|it| it.check(&reader));
        let got = format!("{:?}", result.map_err(|it| it.to_string()));
        assert!(got.contains(want), "{name}: {got}");
    }
}

#[test]
fn the_keys_in_a_feed_count_only_for_adoption() {
    let claimed = Feed { keys: rooted(5, 1, 99), ..feed() };
    assert_eq!(Feed::authenticate(&signed(&claimed, 1, vec![]), &trusted()).map(|it| it.keys), Ok(trusted()));
    assert_eq!(Feed::self_signed(&signed(&claimed, 1, vec![])), Ok(claimed.clone()));
    assert!(Feed::self_signed(&signed(&claimed, 9, vec![])).is_err());
}

#[test]
fn metadata_must_be_the_listed_release() {
    let check = |version: &str, key: u8, suffix: &str, now_unix_s: u64| {
        let json = sign(release().render().expect("a release"), &[key]).render().expect("small");
        let mut entry = entry(version);
        entry.metadata.sha256 = Sha256::of(json.as_bytes());
        entry.release((json + suffix).as_bytes(), &trusted(), now_unix_s).map_err(|it| it.to_string())
    };
    assert_eq!(check("0.2.0", 1, "", 0), Ok(release()));
    for (result, want) in [
        (check("0.2.0", 1, " ", 0), "does not match"),
        (check("0.2.1", 1, "", 0), "does not match"),
        (check("0.2.0", 9, "", 0), "not signed"),
        (check("0.2.0", 1, "", 2000), "expired"),
    ] {
        assert!(result.as_ref().is_err_and(|it| it.contains(want)), "{want}: {result:?}");
    }
}

#[test]
fn each_channel_and_architecture_keeps_its_own_history() {
    let mut feed = feed();
    feed.add(Entry { architecture: "aarch64".into(), ..entry("0.1") });
    (1..=12).for_each(|number| feed.add(entry(&format!("1.{number}"))));
    feed.add(Entry { published_unix_s: 0, is_security: false, ..entry("1.12") });
    let listed = feed.channel("stable", "x86_64");
    assert_eq!((listed.len(), listed[HISTORY - 1].version.as_str()), (HISTORY, "1.3"));
    assert_eq!(listed[0], &entry("1.12"));
    assert_eq!(feed.channel("stable", "aarch64").len(), 1);
}

mod mutation {
    use super::*;

    #[test]
    fn no_change_of_a_signed_feed_is_believed() {
        proa_test_mutation::check_bytes(
            3000,
            &[[signed(&feed(), 1, vec![]), b"        ".to_vec()].concat()],
            |bytes| Feed::authenticate(bytes, &trusted()).inspect(|it| assert_eq!(*it, feed())).is_ok(),
        );
    }

    #[test]
    fn any_content_is_refused_or_safe_to_use() {
        proa_test_mutation::check_bytes(5000, &[feed().render().expect("a feed")], |bytes| {
            let Ok(feed) = Feed::parse(bytes) else { return false };
            assert_eq!(feed.render().and_then(|it| Feed::parse(&it)).as_ref(), Ok(&feed));
            assert!(feed.releases.iter().all(|it| !it.metadata.name.contains(['/', '?', '%'])));
            feed.check(&READER).map_err(|it| it.to_string()).is_ok()
        });
    }
}
