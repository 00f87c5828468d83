use super::*;
use crate::{
    key_folder::{KEY_SET, PAYLOAD_KEY, ROOT_KEY, Renewal, generate, renew},
    keys::{PayloadKey, RELEASE_KEY, generate_release_key, release_key},
    payload::{LEVEL, make},
    seal,
};
use proa_update_model::metadata::{Machine, verify};
use tempfile::TempDir;

const APP: &str = "{6b6d3a2e-0f5c-4c7e-9b1d-70726f610001}";

/// A folder with keys and the slots and whole payloads of 1.0.0 and 1.1.0.
fn folder() -> TempDir {
    let dir = tempfile::tempdir().expect("a folder");
    let at = |name: &str| dir.path().join(name);
    generate(dir.path()).expect("openssl");
    let key = PayloadKey::read(&at(PAYLOAD_KEY)).expect("just made");
    for (version, bytes) in [("1.0.0", 90_000), ("1.1.0", 120_000)] {
        fs::write(at(version), seal::tests::squashfs(bytes)).expect("a file");
        seal::seal(&at(version), &version.parse().expect("a version")).expect("a squashfs");
        let slot = Slot::read(&at(version)).expect("sealed");
        fs::write(at(&format!("{version}-full")), make(&slot, None, &key, LEVEL).expect("made"))
            .expect("a file");
    }
    let (old, new) = (Slot::read(&at("1.0.0")).expect("one"), Slot::read(&at("1.1.0")).expect("other"));
    fs::write(at("1.1.0-from-1.0.0"), make(&new, Some(&old), &key, LEVEL).expect("made")).expect("a file");
    dir
}

fn wanted<'a>(slot: &'a Path, version: &str, payloads: Vec<PathBuf>, origins: Vec<PathBuf>) -> Wanted<'a> {
    Wanted {
        app: APP.to_owned(),
        version: version.parse().expect("a version"),
        expires_unix_s: 2_000_000_000,
        minimum: "0.9".parse().expect("a version"),
        slot,
        payloads,
        origins,
    }
}

#[test]
fn machines_take_what_is_signed_and_follow_new_keys() {
    let dir = folder();
    let at = |name: &str| dir.path().join(name);
    let trusted = read_key_set(&at(KEY_SET)).expect("just made");
    let key = release_key(&at(RELEASE_KEY)).expect("just made");
    let running: Version = "1.0.0".parse().expect("a version");
    let machine = Machine { app: APP, running: &running, now_unix_s: 1_900_000_000, wanted: None };

    let first = release(wanted(&at("1.0.0"), "1.0.0", vec![at("1.0.0-full")], vec![])).expect("fits");
    let json = sign(&first, std::slice::from_ref(&key), vec![], &trusted).expect("trusted");
    fs::write(at("1.0.0.json"), json).expect("a file");
    let payloads = vec![at("1.1.0-full"), at("1.1.0-from-1.0.0")];
    let second = release(wanted(&at("1.1.0"), "1.1.0", payloads, vec![at("1.0.0.json")])).expect("fits");
    let json = sign(&second, std::slice::from_ref(&key), vec![], &trusted).expect("trusted");
    let accepted = verify(json.as_bytes(), &trusted, &machine).expect("good");
    assert_eq!(accepted.release, second);
    assert!(accepted.release.difference_from(&first.root_hash).is_some());

    // Two new keys of which both must sign; the old one retires.
    let new = [generate_release_key(&at("b")).expect("made"), generate_release_key(&at("c")).expect("made")];
    let refused = rotate(&trusted, std::slice::from_ref(&key), &new, 2).expect_err("it is not the root key");
    assert!(refused.to_string().contains("only the root key may change the keys"), "{refused}");
    let root = release_key(&at(ROOT_KEY)).expect("just made");
    let (next, chain) = rotate(&trusted, &[root], &new, 2).expect("follows");
    fs::write(at("chain"), &chain).expect("a file");
    assert_eq!((next.epoch, read_key_set(&at("chain")).expect("a set")), (2, next.clone()));
    let link = || vec![read_envelope(&at("chain")).expect("an envelope")];
    let json = sign(&second, &new, link(), &trusted).expect("the chain leads there");
    assert_eq!(verify(json.as_bytes(), &trusted, &machine).expect("good").keys, next);
    assert!(sign(&second, std::slice::from_ref(&key), link(), &trusted).is_err(), "the old key is retired");
    assert!(sign(&second, &new[..1], link(), &trusted).is_err(), "both must sign");
    assert!(rotate(&trusted, &new, &new, 2).is_err(), "the old key must sign");
}

#[test]
fn a_folder_of_keys_is_renewed_and_first_machines_follow() {
    let dir = folder();
    let at = |name: &str| dir.path().join(name);
    let first = read_key_set(&at(KEY_SET)).expect("just made");
    let old = release_key(&at(RELEASE_KEY)).expect("just made");
    for epoch in [2, 3] {
        assert_eq!(renew(dir.path(), &Renewal::default()).expect("one key signs").epoch, epoch);
    }
    assert_eq!(read_key_set(&at("keys-first.json")).expect("kept"), first);
    let chain =
        || ["keys-0002.json", "keys-0003.json"].map(|name| read_envelope(&at(name)).expect("kept")).to_vec();
    let one = release(wanted(&at("1.1.0"), "1.1.0", vec![at("1.1.0-full")], vec![])).expect("fits");
    let new = release_key(&at(RELEASE_KEY)).expect("just made");
    sign(&one, &[new], chain(), &first).expect("the first machines take it");
    assert!(sign(&one, &[old], chain(), &first).is_err(), "the old key is retired");
}

/// The set that Proa 0.2 trusts after a link: it ignores root keys.
fn advance_as_0_2(trusted: &KeySet, link: &Envelope) -> KeySet {
    let next = KeySet::parse(&link.signed).expect("a set");
    trusted.check(link).and(next.check(link)).expect("the old and the new release key have signed");
    KeySet { root_keys: Vec::new(), payload_key: None, ..next }
}

#[test]
fn an_old_folder_gets_a_root_key_and_then_survives_the_loss_of_the_others() {
    let dir = tempfile::tempdir().expect("a folder");
    let at = |name: &str| dir.path().join(name);
    let link = |epoch: u64| read_envelope(&at(&format!("keys-{epoch:04}.json"))).expect("kept");
    let refusal = |renewal: &Renewal| renew(dir.path(), renewal).expect_err("refused").to_string();
    let first = KeySet { root_keys: Vec::new(), payload_key: None, ..generate(dir.path()).expect("openssl") };
    fs::write(at(KEY_SET), first.render()).expect("a file");
    fs::remove_file(at(ROOT_KEY)).expect("a file");

    assert!(renew(dir.path(), &Renewal::default()).expect("as in 0.2").root_keys.is_empty());
    let offline = Some(at("offline"));
    renew(dir.path(), &Renewal { new_root_key: offline.clone(), ..Renewal::default() }).expect("added");
    assert!(refusal(&Renewal::default()).contains("the root key is missing"));
    let wrong = Renewal { root_key: Some(at(RELEASE_KEY)), ..Renewal::default() };
    assert!(refusal(&wrong).contains("not the root key"));
    let with_root = Renewal { root_key: offline, ..Renewal::default() };
    let fourth = renew(dir.path(), &with_root).expect("the root signs");
    assert_eq!(
        (2..=4).fold(first.clone(), |set, epoch| advance_as_0_2(&set, &link(epoch))).keys,
        fourth.keys
    );

    [RELEASE_KEY, PAYLOAD_KEY].iter().for_each(|name| fs::remove_file(at(name)).expect("a file"));
    assert!(refusal(&with_root).contains("--new-payload-key"));
    let fifth =
        renew(dir.path(), &Renewal { replaces_payload_key: true, ..with_root }).expect("the root signs");
    assert_eq!(first.advance(&Vec::from_iter((2..=5).map(link))), Ok(fifth.clone()));
    let signature =
        PayloadKey::read(&at(PAYLOAD_KEY)).and_then(|key| key.sign(b"payload")).expect("a new key");
    let verifies = |set: &KeySet| {
        set.payload_key().expect("RSA").expect("named").verifies(&Sha256::of(b"payload"), &signature)
    };
    assert!(verifies(&fifth) && !verifies(&fourth));
}

#[test]
fn a_feed_is_renewed_follows_a_rotation_and_holds_only_its_own_releases() {
    use crate::feed::{Addition, Changes, write};
    use proa_update_model::metadata::feed::Feed;

    let dir = folder();
    let (at, out) = (|name: &str| dir.path().join(name), dir.path().join("public"));
    let first = read_key_set(&at(KEY_SET)).expect("just made");
    let one = release(wanted(&at("1.1.0"), "1.1.0", vec![at("1.1.0-full")], vec![])).expect("fits");
    let key = release_key(&at(RELEASE_KEY)).expect("just made");
    fs::write(at("release.json"), sign(&one, &[key], vec![], &first).expect("trusted")).expect("a file");
    let renewal = |now_unix_s| Changes { add: None, withdraw: vec![], now_unix_s, lifetime_s: 50 };
    let addition = || {
        let (channel, architecture, files) =
            ("stable".into(), "x86_64".into(), vec![("image".into(), at("1.1.0"))]);
        let directory = dir.path().into();
        let add = Addition { directory, channel, architecture, is_security: true, fixes: vec![], files };
        Changes { add: Some(add), ..renewal(100) }
    };
    let refusal = |keys: &Path, changes| write(&out, keys, &changes).expect_err("refused").to_string();
    let count = || fs::read_dir(&out).expect("a directory").count();

    generate(&at("other")).expect("openssl");
    assert!(refusal(dir.path(), renewal(100)).contains("no feed to renew"));
    assert!(refusal(&at("other"), addition()).contains("release.json: not signed with the keys"));
    let added = write(&out, dir.path(), &addition()).expect("added");
    assert!(refusal(&at("other"), renewal(100)).contains("feed.json: not signed with the keys"));

    let second = renew(dir.path(), &Renewal::default()).expect("the root signs");
    fs::remove_file(at(ROOT_KEY)).expect("a file");
    write(&out, dir.path(), &renewal(90)).expect("renewed, with a clock that went back");
    let renewed =
        Feed::authenticate(&fs::read(out.join("feed.json")).expect("a file"), &first).expect("signed");
    assert_eq!((renewed.sequence, renewed.expires_unix_s, &renewed.keys), (added.sequence + 1, 140, &second));
    let entry = &renewed.releases[0];
    let metadata = fs::read(out.join(&entry.metadata.name)).expect("a file");
    assert_eq!((entry.release(&metadata, &second, 0), entry.published_unix_s, count()), (Ok(one), 100, 4));
    assert!(out.join(&entry.files["image"].name).exists());

    fs::write(at("1.1.0-full"), "damaged").expect("a file");
    assert!(refusal(dir.path(), addition()).contains("does not match release.json"));
    let withdrawal = || Changes { withdraw: vec!["1.1.0".parse().expect("a version")], ..renewal(200) };
    assert!(write(&out, dir.path(), &withdrawal()).expect("withdrawn").releases.is_empty() && count() == 1);
    assert!(refusal(dir.path(), withdrawal()).contains("does not list 1.1.0"));
}

#[test]
fn files_that_do_not_belong_together_are_refused() {
    let dir = folder();
    let at = |name: &str| dir.path().join(name);
    let slot = at("1.1.0");
    #[rustfmt::skip]
    let cases = [
        ("1.0.0", at("1.1.0-full"),       vec![],            "not sealed as version 1.0.0"),
        ("1.1.0", at("1.0.0-full"),       vec![],            "does not produce the system in the slot image"),
        ("1.1.0", at("1.1.0-from-1.0.0"), vec![],            "with --from"),
        ("1.1.0", at("1.1.0-full"),       vec![at("1.0.0")], "more --from"),
        ("1.1.0", at("1.1.0-from-1.0.0"), vec![at(KEY_SET)], "bad envelope"),
        ("1.1.0", slot.clone(),           vec![],            "not a payload"),
    ];
    for (version, payload, origins, want) in cases {
        let refused = release(wanted(&slot, version, vec![payload], origins)).expect_err(want).to_string();
        assert!(refused.contains(want), "{want}: {refused}");
    }
    assert!(generate(dir.path()).expect_err("keys are there").to_string().contains("never overwritten"));
}
