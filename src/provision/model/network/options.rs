//! Options that map directly to networkd's, such as those of bonds and bridges.

use super::networkd::{Interface, Section, Type};
use crate::{Result, reader::Field};

#[derive(Clone, Copy)]
pub enum Syntax {
    Flag,
    Number,
    /// A duration, with the unit of a bare number.
    Time(&'static str),
    /// One of these space-separated words, or its index.
    Choice(&'static str),
    Addresses,
    Word,
}
use Syntax::{Addresses, Choice, Flag, Number, Time, Word};

/// The space-separated names of an option, networkd's name, and the syntax.
pub type Table = [(&'static str, &'static str, Syntax)];

const BOND: &Table = &[
    (
        "mode",
        "Mode",
        Choice("balance-rr active-backup balance-xor broadcast 802.3ad balance-tlb balance-alb"),
    ),
    ("lacp-rate", "LACPTransmitRate", Choice("slow fast")),
    ("mii-monitor-interval miimon", "MIIMonitorSec", Time("ms")),
    ("min-links", "MinLinks", Number),
    (
        "transmit-hash-policy xmit-hash-policy",
        "TransmitHashPolicy",
        Choice("layer2 layer3+4 layer2+3 encap2+3 encap3+4"),
    ),
    ("ad-select", "AdSelect", Choice("stable bandwidth count")),
    ("all-slaves-active all-members-active", "AllSlavesActive", Flag),
    ("arp-interval", "ARPIntervalSec", Time("ms")),
    ("arp-ip-targets arp-ip-target", "ARPIPTargets", Addresses),
    ("arp-validate", "ARPValidate", Choice("none active backup all")),
    ("arp-all-targets", "ARPAllTargets", Choice("any all")),
    ("up-delay updelay", "UpDelaySec", Time("ms")),
    ("down-delay downdelay", "DownDelaySec", Time("ms")),
    ("fail-over-mac-policy fail-over-mac", "FailOverMACPolicy", Choice("none active follow")),
    ("gratuitous-arp num-grat-arp", "GratuitousARP", Number),
    ("packets-per-slave packets-per-member", "PacketsPerSlave", Number),
    ("primary-reselect-policy primary-reselect", "PrimaryReselectPolicy", Choice("always better failure")),
    ("resend-igmp", "ResendIGMP", Number),
    ("learn-packet-interval lp-interval", "LearnPacketIntervalSec", Time("s")),
];
const BRIDGE: &Table = &[
    ("stp", "STP", Flag),
    ("ageing-time aging-time ageing", "AgeingTimeSec", Time("s")),
    ("priority bridgeprio", "Priority", Number),
    ("forward-delay fd", "ForwardDelaySec", Time("s")),
    ("hello-time hello", "HelloTimeSec", Time("s")),
    ("max-age maxage", "MaxAgeSec", Time("s")),
];

fn value(field: &Field, syntax: Syntax) -> Result<Option<String>> {
    match syntax {
        Flag => Ok(field.flag()?.map(|it| it.to_string())),
        Number => Ok(field.number::<u32>()?.map(|it| it.to_string())),
        Time(unit) => {
            field.convert("a number or a duration such as 100ms", |text| match text.parse::<u32>() {
                Ok(number) => Some(format!("{number}{unit}")),
                Err(_) => proa_base::duration::parse(text).ok().map(|it| format!("{}ms", it.as_millis())),
            })
        }
        Choice(words) => field.convert(&format!("one of {}", words.replace(' ', ", ")), |text| {
            words
                .split(' ')
                .enumerate()
                .find(|(index, word)| *word == text || text.parse() == Ok(*index))
                .map(|it| it.1.to_owned())
        }),
        Addresses => Ok(Some(super::addresses(field)?.join(" ")).filter(|it| !it.is_empty())),
        Word => field.matching("one word", |it| !it.contains(' ')),
    }
}

/// Copies the options of `table` that `field` has.
pub fn copy(section: &mut Section, field: &Field, table: &Table) -> Result {
    for (name, key, syntax) in table {
        section.add(key, value(&field.get(name), *syntax)?);
    }
    Ok(())
}

/// Sets an option of a bond or bridge, in the spelling of any format.
pub fn set<'a>(interface: &mut Interface<'a>, name: &str, field: &Field<'a>) -> Result {
    let name = name.replace('_', "-");
    let name = name.trim_start_matches("bond-").trim_start_matches("bridge-");
    let table = if interface.kind == Type::Bond { BOND } else { BRIDGE };
    match table.iter().find(|(names, ..)| names.split(' ').any(|it| it == name)) {
        Some((_, key, syntax)) => interface.device.add(key, value(field, *syntax)?),
        None if name == "primary" && interface.kind == Type::Bond => {
            interface.primary = field
                .convert("one of the bond's interfaces", |it| interface.lower.contains(&it).then_some(it))?;
        }
        None => field.ignore("unknown or unsupported option"),
    }
    Ok(())
}
