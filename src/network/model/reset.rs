//! The packet that ends a TCP connection whose conntrack entry has been deleted.
//!
//! A client that waits for a response sends nothing, so it would never notice. A reset needs the connection's
//! sequence number, which conntrack does not report. But a SYN makes the client send an ACK with that number
//! (RFC 5961, section 4), and the new backend or the firewall responds to it with a valid reset.

use crate::rotation::Flow;

const TCP: u8 = 6;
/// With ACK, conntrack does not take the packet for the start of a connection.
const SYN_ACK: u8 = 0x12;

/// An IPv4 packet to the flow's client. The kernel fills in the IP header's ID and checksum.
pub fn challenge(flow: &Flow) -> Vec<u8> {
    let addresses = [flow.destination.ip().octets(), flow.source.ip().octets()].concat();
    let ports = [flow.destination.port().to_be_bytes(), flow.source.port().to_be_bytes()].concat();
    // Sequence and acknowledgment numbers; header length, flags and window; checksum and urgent pointer.
    let mut segment = [&ports[..], &[0; 8], &[5 << 4, SYN_ACK, 0, 0], &[0; 4]].concat();
    let sum = checksum(&[&addresses[..], &[0, TCP, 0, 20], &segment].concat());
    segment[16..18].copy_from_slice(&sum.to_be_bytes());
    [&[0x45, 0, 0, 40, 0, 0, 0, 0, 64, TCP, 0, 0][..], &addresses, &segment].concat()
}

/// The Internet checksum of an even number of bytes. Source: RFC 1071.
fn checksum(bytes: &[u8]) -> u16 {
    let words = bytes.as_chunks().0.iter().copied().map(u16::from_be_bytes);
    !words.fold(0, |sum: u16, word| {
        let (sum, has_carry) = sum.overflowing_add(word);
        sum + u16::from(has_carry)
    })
}
