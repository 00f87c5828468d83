//! What an attacker can try who owns the update server and the network: each is
//! refused, and nothing becomes bootable.

use std::{io::Write as _, process::Command, sync::Arc, time::Duration};

use proa_test_support::message_bus::{Bus, client};
use proa_test_support::updater::{
    Got, Machine, Publisher, Release, Server, Wish, offer, payload_part, respond, system,
};
use proa_update_model::{layout, slots::SlotFlags};

const MIB: u64 = 1 << 20;

struct Field {
    publisher: Publisher,
    machine: Machine,
    good: Release,
    _folder: tempfile::TempDir,
}

fn field() -> Field {
    let folder = tempfile::tempdir().unwrap();
    let publisher = Publisher::new(&folder.path().join("keys"));
    let good = publisher.release(&system(3 * MIB, 2), None, &Wish::default());
    let machine = Machine::new(&folder.path().join("machine"), 4, &publisher, &system(MIB, 1));
    Field { publisher, machine, good, _folder: folder }
}

impl Field {
    /// The updater says `words` about this server, and slot A stays the only one
    /// that boots.
    fn assert_refused(&self, name: &str, server: &Server, words: &str) {
        self.machine.reset();
        let mut engine = self.machine.start(server, &["--stall-after=1s"]);
        engine.wait_for(name, |engine| engine.log().contains(words));
        // It may try again; that must not help.
        std::thread::sleep(Duration::from_millis(300));
        engine.kill();
        let flags = self.machine.flags();
        assert_eq!(flags[0], SlotFlags::new(1, 0, true), "{name}");
        assert!(!flags[1].bootable(), "{name}: {}", flags[1]);
        assert!(!self.machine.is_updated(), "{name}");
    }

    fn offering(&self, name: &str, release: Release, words: &str) {
        self.assert_refused(name, &Server::honest(release), words);
    }
}

#[test]
fn releases_that_may_not_be_installed_are_refused() {
    let field = field();
    let data = system(3 * MIB, 2);
    let of = |wish: &Wish<'_>| field.publisher.release(&data, None, wish);
    let stranger = Publisher::new(&field.publisher.folder.join("stranger"));
    let stranger = stranger.release(&data, None, &Wish::default());
    field.offering("wrong key", stranger, "not signed by any trusted key");
    let expired = of(&Wish { expires_unix_s: 1_000_000_000, ..Wish::default() });
    field.offering("expired", expired, "the release expired");
    let older = of(&Wish { version: "0.9.0", ..Wish::default() });
    field.offering("older", older, "is not newer than the running version 1.0.0");
    let same = of(&Wish { version: "1.0.0", ..Wish::default() });
    field.offering("replayed", same, "is not newer than the running version 1.0.0");
    let other = of(&Wish { app: "{e96281a6-d1af-4bde-9a0a-97b76e56dc57}", ..Wish::default() });
    field.offering("wrong app", other, "the release is for application");
    let mut unsigned = field.good.clone();
    unsigned.metadata = b"{}".to_vec();
    field.offering("no metadata", unsigned, "bad envelope");
}

#[test]
fn a_wish_to_go_back_lets_no_other_release_in_and_no_later_one() {
    let field = field();
    let older = Wish { version: "0.9.0", ..Wish::default() };
    let server = Server::honest(field.publisher.release(&system(3 * MIB, 2), None, &older));
    let bus = Bus::start(&field.machine.folder);
    let mut engine = field.machine.start(&server, &[&bus.flag(), "--poll-interval=24h"]);
    bus.wait_for_name(&mut engine);
    let assert_refused = |flag: &str, why: &str| {
        let (done, _, error) = client(&bus, &[flag]);
        assert_eq!((done, error), (false, format!("update_engine_client: {why}\n")), "{flag}");
        assert!(!field.machine.is_updated() && !field.machine.flags()[1].bootable(), "{flag}");
    };
    assert_refused("-update_to=0.8.0", "version 0.9.0 was offered instead of the requested version 0.8.0");
    assert_refused("-update", "version 0.9.0 is not newer than the running version 1.0.0");
    assert!(client(&bus, &["-update_to=0.9.0"]).0);
    assert!(client(&bus, &["-reset_status"]).0);
    assert_refused("-update", "version 0.9.0 is not newer than the running version 1.0.0");
}

#[test]
fn a_key_that_was_replaced_signs_nothing_any_more() {
    let mut field = field();
    let data = system(3 * MIB, 3);
    let stolen = field.publisher.release(&data, None, &Wish { version: "3.0.0", ..Wish::default() });
    field.publisher.renew_key();
    let next = field.publisher.release(&data, None, &Wish { version: "2.1.0", ..Wish::default() });
    let bus = Bus::start(&field.machine.folder);
    let update = |release: Release| {
        let server = Server::honest(release);
        let mut engine = field.machine.start(&server, &[&bus.flag(), "--poll-interval=24h"]);
        bus.wait_for_name(&mut engine);
        let (done, _, error) = client(&bus, &["-update"]);
        let staged = field.machine.is_updated();
        assert!(client(&bus, &["-reset_status"]).0);
        (done, staged, error)
    };
    assert_eq!(update(next), (true, true, String::new()), "it brings the new key along");
    let (done, staged, error) = update(stolen);
    assert!(!done && !staged && error.contains("not signed by any trusted key"), "{error}");
}

#[test]
fn keys_of_0_2_get_a_root_key_through_an_update_and_then_cannot_change_the_set() {
    use proa_release::{key_folder, keys, metadata};
    use proa_update_model::metadata::{Envelope, KeySet};

    let field = field();
    let at = |name: &str| field.publisher.folder.join(name);
    let first = metadata::read_key_set(&at("keys.json")).unwrap();
    let first = KeySet { root_keys: Vec::new(), payload_key: None, ..first };
    for path in [at("keys.json"), field.machine.folder.join("keys.json")] {
        std::fs::write(path, first.render()).unwrap();
    }
    let renewal = key_folder::Renewal { new_root_key: Some(at("offline")), ..Default::default() };
    let second = key_folder::renew(&field.publisher.folder, &renewal).unwrap();
    let daily = || keys::release_key(&at("release.pk8")).unwrap();
    let thiefs = || keys::release_key(&at("release-0001.pk8")).unwrap();
    let link = metadata::read_envelope(&at("keys-0002.json")).unwrap();
    let (_, forged) =
        metadata::rotate(&KeySet { root_keys: Vec::new(), ..second }, &[daily()], &[thiefs()], 1).unwrap();
    let forged = Envelope::parse(forged.as_bytes()).unwrap();
    let signed = |key, keys| {
        let body = Envelope::parse(&field.good.metadata).unwrap().signed;
        let mut envelope = Envelope { keys, ..Envelope::new(body) };
        let public = proa_update_model::metadata::ReleaseKey(keys::public(&key).try_into().unwrap());
        envelope.add_signature(&public, key.sign(&envelope.signed).as_ref());
        Release { metadata: envelope.render().unwrap().into_bytes(), ..field.good.clone() }
    };
    let server = Server::honest(signed(daily(), vec![link.clone()]));
    let mut engine = field.machine.start(&server, &[]);
    engine.wait_for("the update", |_| field.machine.is_updated());
    engine.kill();
    field.offering(
        "a thief's key set",
        signed(thiefs(), vec![link, forged]),
        "only the root key may change the keys",
    );
}

#[test]
fn adopted_keys_replace_those_of_the_image() {
    let field = field();
    let other = Publisher::new(&field.machine.folder.join("other"));
    let keys = proa_release::metadata::read_key_set(&other.folder.join("keys.json")).unwrap();
    let adopted = proa_update_model::follow::AdoptedKeys { adoption: keys.fingerprint(), keys };
    let path = field.machine.folder.join("state").join(proa_update_engine::offer::ADOPTED_KEYS_FILE);
    proa_base::file::replace(&path, &serde_json::to_vec(&adopted).unwrap()).unwrap();
    let bus = Bus::start(&field.machine.folder);
    let update = |release: Release| {
        let server = Server::honest(release);
        let mut engine = field.machine.start(&server, &[&bus.flag(), "--poll-interval=24h"]);
        bus.wait_for_name(&mut engine);
        client(&bus, &["-update"]).2
    };
    assert!(update(field.good.clone()).contains("not signed by any trusted key"));
    assert_eq!(update(other.release(&system(MIB, 3), None, &Wish::default())), "");
    assert!(field.machine.is_updated());
}

#[test]
fn payloads_that_are_not_the_signed_one_are_refused() {
    let field = field();
    let head = 40;
    let places =
        [("head", head), ("middle", field.good.payload.len() / 2), ("end", field.good.payload.len() - 1)];
    for (name, at) in places {
        let mut flipped = field.good.clone();
        flipped.payload[at] ^= 1;
        field.offering(&format!("bit flipped in the {name}"), flipped, "has hash");
    }
    let good = Arc::new(field.good.clone());
    let serve = |payload: fn(&Got, &Release, &mut std::net::TcpStream)| {
        let good = Arc::clone(&good);
        Server::start(move |got, stream| match got.method.as_str() {
            "POST" => respond(stream, "200 OK", "", offer(got, &good).as_bytes()),
            _ => payload(got, &good, stream),
        })
    };
    let truncated = serve(|got, good, stream| {
        let (from, to) = got.range.unwrap();
        let end = (good.payload.len() as u64 / 2).max(from);
        let range = format!("Content-Range: bytes {from}-{to}/{}\r\n", good.payload.len());
        respond(stream, "206 Partial Content", &range, &good.payload[from as usize..end as usize]);
    });
    field.assert_refused("truncated", &truncated, " was truncated after ");
    let oversized = serve(|got, good, stream| {
        let (from, to) = got.range.unwrap();
        let range = format!("Content-Range: bytes {from}-{to}/{}\r\n", good.payload.len());
        let body = [&good.payload[from as usize..], &[0; 100]].concat();
        respond(stream, "206 Partial Content", &range, &body);
    });
    field.assert_refused("oversized, announced", &oversized, " is larger than ");
    let endless = serve(|got, good, stream| {
        let (from, to) = got.range.unwrap();
        let range = format!("Content-Range: bytes {from}-{to}/{}\r\n", good.payload.len());
        let head = format!("HTTP/1.1 206 Partial Content\r\nConnection: close\r\n{range}\r\n");
        let body = [&good.payload[from as usize..], &[0; 100_000]].concat();
        let _ = stream.write_all(head.as_bytes()).and_then(|()| stream.write_all(&body));
    });
    field.assert_refused("oversized, not announced", &endless, " is larger than ");
    let elsewhere =
        serve(|_, _, stream| respond(stream, "302 Found", "Location: http://127.0.0.1:1/x\r\n", b""));
    field.assert_refused("redirected payload", &elsewhere, "redirects are not followed");
    let dripping = serve(|got, good, stream| {
        let (from, to) = got.range.unwrap();
        let length = to + 1 - from;
        let head = format!(
            "HTTP/1.1 206 Partial Content\r\nContent-Length: {length}\r\nContent-Range: bytes {from}-{to}/{}\r\n\r\n",
            good.payload.len()
        );
        let _ = stream.write_all(head.as_bytes());
        for byte in &good.payload[from as usize..] {
            if stream.write_all(&[*byte]).is_err() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    field.assert_refused("slow drip", &dripping, "is sending too slowly");
    let wrong_part = serve(|got, good, stream| {
        let shifted = Got { range: got.range.map(|(from, to)| (from + 1, to)), ..clone(got) };
        payload_part(stream, &shifted, &good.payload);
    });
    field.assert_refused("another part", &wrong_part, "instead of the requested");
}

fn clone(got: &Got) -> Got {
    Got { method: got.method.clone(), path: got.path.clone(), range: got.range, body: got.body.clone() }
}

#[test]
fn answers_that_are_none_are_refused() {
    let field = field();
    let serve = |body: String| Server::start(move |_, stream| respond(stream, "200 OK", "", body.as_bytes()));
    let laughs = "<?xml version=\"1.0\"?><!DOCTYPE r [<!ENTITY a \"ha\"><!ENTITY b \"&a;&a;&a;&a;\">]>\
        <response protocol=\"3.0\"><app appid=\"x\">&b;</app></response>";
    let deep = format!("<response protocol=\"3.0\">{}</response>", "<a>".repeat(5000));
    let many = format!("<response protocol=\"3.0\">{}</response>", "<a/>".repeat(5000));
    let words = "invalid response from the update server: ";
    for (name, body) in [
        ("entities", laughs.to_owned()),
        ("depth", deep),
        ("elements", many),
        ("no xml", "<<<".to_owned()),
        ("empty", String::new()),
    ] {
        field.assert_refused(name, &serve(body), words);
    }
    field.assert_refused("a long answer", &serve("x".repeat(100_000)), "is larger than 65536 bytes");
    let elsewhere = Server::start(|_, stream| {
        respond(stream, "307 Temporary Redirect", "Location: http://127.0.0.1:1/\r\n", b"")
    });
    field.assert_refused("redirected question", &elsewhere, "redirects are not followed");
    let failing = Server::start(|_, stream| respond(stream, "500 Internal Server Error", "", b""));
    field.assert_refused("a server in trouble", &failing, "responded with 500");
}

#[test]
fn an_encrypted_machine_refuses_a_release_that_cannot_unlock_it() {
    let Field { machine, good, _folder, .. } = field();
    let script =
        format!("echo type={} | /usr/sbin/sfdisk --quiet --append \"$0\"", layout::ENCRYPTED_STATE_TYPE);
    assert!(Command::new("sh").args(["-c", &script]).arg(&machine.disk).status().unwrap().success());
    let (server, before) = (Server::honest(good), std::fs::read(&machine.disk).unwrap());
    let mut engine = machine.start(&server, &[]);
    engine.wait_for("the refusal", |engine| {
        engine.log().contains("cannot unlock this machine's encrypted disk")
    });
    engine.kill();
    assert!(std::fs::read(&machine.disk).unwrap() == before);
}
