//! A time server at the other end of a machine's cable, so that no packet leaves the test.
//!
//! It knows ARP (RFC 826) and the answers of NTP (RFC 5905), and nothing else of the network.

use std::{
    os::unix::net::UnixDatagram,
    path::Path,
    thread,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

/// Its address.
pub const ADDRESS: &str = "10.9.0.1";
const IP: [u8; 4] = [10, 9, 0, 1];
const MAC: [u8; 6] = [2, 0, 0, 0, 0, 1];

/// The port of NTP.
const PORT: [u8; 2] = 123_u16.to_be_bytes();

/// Seconds from 1900, where NTP begins, to 1970.
const NTP_BEGINS: u64 = 2_208_988_800;

/// Answers at `here` what the machine at `there` sends, for as long as the test runs.
pub fn start(here: &Path, there: &Path) {
    let socket = UnixDatagram::bind(here).unwrap();
    let there = there.to_owned();
    thread::spawn(move || {
        let mut frame = [0; 2048];
        while let Ok(length) = socket.recv(&mut frame) {
            let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap();
            if let Some(answer) = answer(&frame[..length], now) {
                // A machine that was switched off hears nothing.
                let _ = socket.send_to(&answer, &there);
            }
        }
    });
}

fn answer(frame: &[u8], now: Duration) -> Option<Vec<u8>> {
    let (sender, kind, body) = (frame.get(6..12)?, frame.get(12..14)?, frame.get(14..)?);
    let body = match kind {
        [8, 6] => arp(body)?,
        [8, 0] => ipv4(body, now)?,
        _ => return None,
    };
    Some([sender, &MAC, kind, &body].concat())
}

fn arp(request: &[u8]) -> Option<Vec<u8>> {
    let is_for_us = request.get(6..8)? == [0, 1] && request.get(24..28)? == IP;
    is_for_us.then(|| [&[0, 1, 8, 0, 6, 4, 0, 2], &MAC[..], &IP, &request[8..18]].concat())
}

fn ipv4(packet: &[u8], now: Duration) -> Option<Vec<u8>> {
    const UDP: u8 = 17;
    let (header, datagram) = packet.split_at_checked(usize::from(packet.first()? & 15) * 4)?;
    let question = datagram.get(8..56)?;
    if header[9] != UDP || header[16..20] != IP || datagram[2..4] != PORT {
        return None;
    }
    // No checksum is a good one (RFC 768).
    let udp = [&PORT, &datagram[..2], &[0, 56, 0, 0], &ntp(question, now)[..]].concat();
    let mut answer = [&[0x45, 0, 0, 76, 0, 0, 0, 0, 64, UDP, 0, 0], &IP[..], &header[12..16]].concat();
    let sum: u32 = answer.chunks(2).map(|pair| u32::from(pair[0]) << 8 | u32::from(pair[1])).sum();
    let sum = !((sum & 0xffff) + (sum >> 16)) as u16;
    answer[10..12].copy_from_slice(&sum.to_be_bytes());
    Some([answer, udp].concat())
}

/// A server of the first stratum, which has just looked at its clock.
fn ntp(question: &[u8], now: Duration) -> Vec<u8> {
    let seconds = (now.as_secs() + NTP_BEGINS) as u32;
    let fraction = ((u64::from(now.subsec_nanos()) << 32) / 1_000_000_000) as u32;
    let now = [seconds.to_be_bytes(), fraction.to_be_bytes()].concat();
    let head = [0x24, 1, 6, 0xec, 0, 0, 0, 0, 0, 0, 0, 0, b'T', b'E', b'S', b'T'];
    [&head, &now[..], &question[40..48], &now, &now].concat()
}
