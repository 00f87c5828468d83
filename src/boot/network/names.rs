//! Interface names: `ifname=`, and the order of the `ethN` names.

use std::time::{Duration, Instant};

use proa_base::cmdline::Word;
use proa_base::nic::{self, Nic, parse_mac};

use crate::{console, sys};

/// The drivers that every release has. Their adapters are numbered first, so that an update with a new driver
/// renames no interface. Do not extend this list.
const ORIGINAL_DRIVERS: [&str; 13] = [
    "8139cp",
    "bnxt_en",
    "e1000",
    "e1000e",
    "ena",
    "i40e",
    "igb",
    "igc",
    "ixgbe",
    "r8169",
    "tg3",
    "virtio_net",
    "vmxnet3",
];
/// Parameters whose value selects an adapter.
const SELECTORS: [&str; 2] = ["proa.interface", "proa.dhcp"];
/// Parameters in which a field does. Its MAC address is written with dashes.
const WITH_FIELDS: [&str; 4] = ["ip", "vlan", "bond", "rd.route"];
/// How long an adapter that is selected by its MAC address may take to appear. USB adapters are late.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The name and MAC address of an `ifname=`.
pub fn parse(value: &str) -> Result<(&str, String), String> {
    let parsed = value.split_once(':').and_then(|(name, mac)| Some((name, parse_mac(mac)?)));
    let (name, mac) = parsed.ok_or("expected ifname=lan0:52:54:00:12:34:56")?;
    proa_base::settings::checks::interface(super::address::name(name)?).map(|()| (name, mac))
}

fn assignments(words: &[Word]) -> impl Iterator<Item = (&str, String)> {
    words.iter().filter(|word| word.key == "ifname").filter_map(|word| parse(word.value.as_deref()?).ok())
}

/// The old and new name of each adapter that must be renamed. `previous` lists the MAC addresses in the order in
/// which the boot partition's kernel found them.
fn plan(nics: &[Nic], words: &[Word], previous: &[String]) -> Vec<(String, String)> {
    let mut nics: Vec<&Nic> = nics.iter().collect();
    let mut numbers: Vec<u32> =
        nics.iter().filter_map(|nic| nic.name.strip_prefix("eth")?.parse().ok()).collect();
    numbers.sort_unstable_by(|a, b| b.cmp(a));
    let position = |nic: &Nic| previous.iter().position(|mac| *mac == nic.mac).unwrap_or(usize::MAX);
    nics.sort_by_key(|nic| (!ORIGINAL_DRIVERS.contains(&nic.driver.as_str()), position(nic)));
    let mut default_name = |nic: &Nic| {
        let number =
            nic.name.strip_prefix("eth").and_then(|it| it.parse::<u32>().ok()).and_then(|_| numbers.pop());
        number.map_or_else(|| nic.name.clone(), |number| format!("eth{number}"))
    };
    let mut names: Vec<String> = nics.iter().map(|nic| default_name(nic)).collect();
    for (name, mac) in assignments(words) {
        let Some(index) = nics.iter().position(|nic| nic.mac == mac) else { continue };
        match names.iter().position(|taken| taken == name) {
            Some(other) => names.swap(index, other),
            None => names[index] = name.to_owned(),
        }
    }
    nics.iter().map(|nic| nic.name.clone()).zip(names).filter(|(old, new)| old != new).collect()
}

/// The MAC addresses by which the parameters select adapters.
fn selected(words: &[Word]) -> Vec<String> {
    let values = |keys: &'static [&str]| {
        words
            .iter()
            .filter(move |word| keys.contains(&word.key.as_str()))
            .filter_map(|word| word.value.as_deref())
    };
    let fields = values(&WITH_FIELDS).flat_map(|value| value.split([':', ',']));
    let selectors = values(&SELECTORS).chain(fields);
    selectors.filter_map(parse_mac).chain(assignments(words).map(|(_, mac)| mac)).collect()
}

/// Replaces the MAC addresses that select adapters with their names.
pub fn resolve(words: &[Word], nics: &[Nic]) -> Vec<Word> {
    let field = |field: &str| {
        let selector = field.trim_end_matches([':', ',']);
        format!("{}{}", nic::resolve(selector, nics), &field[selector.len()..])
    };
    let value = |key: &str, value: &str| match key {
        _ if SELECTORS.contains(&key) => nic::resolve(value, nics).to_owned(),
        _ if WITH_FIELDS.contains(&key) => value.split_inclusive([':', ',']).map(field).collect(),
        _ => value.to_owned(),
    };
    words
        .iter()
        .map(|word| Word { key: word.key.clone(), value: word.value.as_ref().map(|it| value(&word.key, it)) })
        .collect()
}

/// Gives the adapters their names. Errors are reported, and the boot continues.
pub fn apply(words: &[Word], previous: &[String]) {
    let (mut missing, deadline) = (selected(words), Instant::now() + DETECTION_TIMEOUT);
    let nics = loop {
        let nics = nic::list();
        missing.retain(|mac| nics.iter().all(|nic| nic.mac != *mac));
        if missing.is_empty() || Instant::now() >= deadline {
            break nics;
        }
        std::thread::sleep(Duration::from_millis(100));
    };
    for mac in missing {
        let known: Vec<String> = nics.iter().map(|nic| format!("{} ({})", nic.name, nic.mac)).collect();
        console::say(format_args!("no interface has the MAC address {mac}; found {}", known.join(", ")));
    }
    let rename = |old: &str, new: &str| {
        let renamed = sys::Interface::new(old).and_then(|interface| interface.rename(new));
        renamed
            .inspect_err(|error| console::say(format_args!("cannot rename {old} to {new}: {error}")))
            .is_ok()
    };
    // Through temporary names, because two adapters may swap theirs.
    let mut renames: Vec<_> =
        (0..).map(|index| format!("rename{index}")).zip(plan(&nics, words, previous)).collect();
    renames.retain(|(temporary, (old, _))| rename(old, temporary));
    for (temporary, (old, new)) in renames {
        if !rename(&temporary, &new) {
            rename(&temporary, &old);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn adapters_keep_the_order_of_the_installed_kernel() {
        let nics = [("eth0", "a", "e1000"), ("eth1", "b", "virtio_net")].map(|(name, mac, driver)| Nic {
            name: name.into(),
            mac: mac.into(),
            driver: driver.into(),
        });
        assert_eq!(plan(&nics, &[], &["a".into(), "b".into()]), []);
        let swap = [("eth1".into(), "eth0".into()), ("eth0".into(), "eth1".into())];
        assert_eq!(plan(&nics, &[], &["b".into(), "a".into()]), swap);
    }

    #[test]
    fn names_follow_ifname_and_survive_new_drivers() {
        #[rustfmt::skip]
        let rows = [
            ("igb igb",          "",                              ""),
            ("bnx2 gve",         "",                              ""),
            ("bnx2 igb tg3",     "",                              "eth1>eth0 eth2>eth1 eth0>eth2"),
            ("igb igb",          "ifname=lan0:02:00:00:00:0A:01", "eth1>lan0"),
            ("igb igb",          "ifname=eth0:02-00-00-00-0a-01", "eth0>eth1 eth1>eth0"),
            ("igb",              "ifname=eth0:02:00:00:00:0a:09", ""),
        ];
        for (drivers, line, want) in rows {
            let nic = |(index, driver): (usize, &str)| Nic {
                name: format!("eth{index}"),
                mac: format!("02:00:00:00:0a:0{index}"),
                driver: driver.into(),
            };
            let nics: Vec<Nic> = drivers.split(' ').enumerate().map(nic).collect();
            let renames = plan(&nics, &proa_base::cmdline::parse(line), &[]);
            assert_eq!(
                renames.iter().map(|(old, new)| format!("{old}>{new}")).collect::<Vec<_>>().join(" "),
                want,
                "{drivers} {line}"
            );
        }
    }
}
