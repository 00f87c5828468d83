//! The options of a bond: the names of the kernel's driver, as `bond=` has them, and those of
//! systemd.netdev(5).

/// How a bond looks after its cards unless told, in ms: without it one that is cut off stays in use.
const WATCH_MS: u32 = 100;

/// Modes by the kernel's numbers.
const MODES: [&str; 7] =
    ["balance-rr", "active-backup", "balance-xor", "broadcast", "802.3ad", "balance-tlb", "balance-alb"];

/// Options of a word or a number, and their names in a file.
const PLAIN: [(&str, &str); 9] = [
    ("ad_select", "AdSelect"),
    ("arp_all_targets", "ARPAllTargets"),
    ("arp_ip_target", "ARPIPTargets"),
    ("arp_validate", "ARPValidate"),
    ("fail_over_mac", "FailOverMACPolicy"),
    ("lacp_rate", "LACPTransmitRate"),
    ("min_links", "MinLinks"),
    ("primary_reselect", "PrimaryReselectPolicy"),
    ("xmit_hash_policy", "TransmitHashPolicy"),
];

/// Options of a time in ms.
const TIMES: [(&str, &str); 4] = [
    ("arp_interval", "ARPIntervalSec"),
    ("downdelay", "DownDelaySec"),
    ("miimon", "MIIMonitorSec"),
    ("updelay", "UpDelaySec"),
];

/// The options of one bond.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// Lines of a section `[Bond]`.
    pub lines: Vec<String>,
    /// The card that is used while it can be.
    pub primary: Option<String>,
}

impl Options {
    /// Reads `mode=802.3ad,miimon=100`. Unless told, one card is used at a time, which works at
    /// any switch.
    ///
    /// # Errors
    /// What is wrong with one.
    pub fn read(text: &str) -> Result<Self, String> {
        let mut options = Self { lines: Vec::new(), primary: None };
        let (mut mode, mut is_watched) = ("active-backup", false);
        for option in text.split([',', ';']).filter(|option| !option.is_empty()) {
            // A bare address continues a list of ARP targets.
            let bare = if option.parse::<std::net::Ipv4Addr>().is_ok() {
                ("arp_ip_target", option)
            } else {
                (option, "")
            };
            let (key, value) = option.split_once('=').unwrap_or(bare);
            let known = |table: &[(&str, &'static str)]| {
                table.iter().find(|(known, _)| *known == key).map(|(_, name)| *name)
            };
            let is_word = |c: char| c.is_ascii_alphanumeric() || "+-._".contains(c);
            if value.is_empty() || !value.chars().all(is_word) {
                return Err(format!(
                    "bad option {option:?}: expected NAME=VALUE, such as mode=active-backup"
                ));
            }
            if key == "mode" {
                let numbered = value.parse::<usize>().ok().and_then(|number| MODES.get(number).copied());
                let named = MODES.into_iter().find(|mode| *mode == value);
                mode = named.or(numbered).ok_or_else(|| format!("valid modes are {}", MODES.join(", ")))?;
            } else if key == "primary" {
                options.primary = Some(value.to_owned());
            } else if let Some(name) = known(&PLAIN) {
                let value = match (key, value) {
                    ("lacp_rate", "0") => "slow",
                    ("lacp_rate", "1") => "fast",
                    _ => value,
                };
                options.lines.push(format!("{name}={value}"));
            } else if let Some(name) = known(&TIMES) {
                let ms: u32 =
                    value.parse().map_err(|_| format!("{key}={value}: expected a number of milliseconds"))?;
                options.lines.push(format!("{name}={ms}ms"));
                is_watched |= key == "miimon" || key == "arp_interval";
            } else {
                return Err(format!("unknown option {key}"));
            }
        }
        options.lines.insert(0, format!("Mode={mode}"));
        if !is_watched {
            options.lines.push(format!("MIIMonitorSec={WATCH_MS}ms"));
        }
        Ok(options)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_are_those_of_the_kernels_driver() {
        #[rustfmt::skip]
        let cases = [
            ("",                                   Ok("Mode=active-backup MIIMonitorSec=100ms")),
            ("mode=802.3ad,miimon=50",             Ok("Mode=802.3ad MIIMonitorSec=50ms")),
            ("mode=4,xmit_hash_policy=layer3+4",   Ok("Mode=802.3ad TransmitHashPolicy=layer3+4 MIIMonitorSec=100ms")),
            ("mode=802.3ad,lacp_rate=1",           Ok("Mode=802.3ad LACPTransmitRate=fast MIIMonitorSec=100ms")),
            ("updelay=200,mode=active-backup",     Ok("Mode=active-backup UpDelaySec=200ms MIIMonitorSec=100ms")),
            ("mode=7",                             Err("valid modes are")),
            ("mode",                               Err("bad option \"mode\"")),
            ("miimon=soon",                        Err("miimon=soon: expected a number of milliseconds")),
            ("arp_interval=5",                     Ok("Mode=active-backup ARPIntervalSec=5ms")),
            ("speed=5",                            Err("unknown option speed")),
        ];
        for (text, want) in cases {
            match (Options::read(text), want) {
                (Ok(options), Ok(want)) => assert_eq!(options.lines.join(" "), want, "{text}"),
                (Err(why), Err(want)) => assert!(why.starts_with(want), "{text}: {why}"),
                (got, want) => panic!("{text}: {got:?} is not {want:?}"),
            }
        }
    }
}
