//! The few TPM 2.0 commands that the image has no program for. Sealing and unsealing are systemd's.
//!
//! Source: TCG, "Trusted Platform Module Library", parts 2 (structures) and 3 (commands).

use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::time::Duration;

use proa_update_model::hash::Sha256;

use super::{About, Result};

/// Only a TPM 2.0 has a resource manager.
pub const DEVICE: &str = "/dev/tpmrm0";
pub const NO_TPM: &str = "this machine has no TPM 2.0";
/// `TPM_ALG_SHA256`.
pub const SHA256: [u8; 2] = [0, 0x0b];

/// The handle of the storage root key, under which systemd seals.
const SRK_HANDLE: u32 = 0x8100_0001;
/// `TPM_RC_HANDLE` for the first handle: there is no such object.
const NO_SUCH_HANDLE: u32 = 0x18b;
/// `TPM_RC_YIELDED`, `TPM_RC_TESTING` and `TPM_RC_RETRY`.
const BUSY: [u32; 3] = [0x908, 0x90a, 0x922];
const BUSY_RETRIES: u32 = 50;

pub fn has_tpm() -> bool {
    Path::new(DEVICE).exists()
}

/// The value of a PCR in the SHA-256 bank.
pub fn read_pcr(index: u8) -> Result<Sha256> {
    let path = format!("/sys/class/tpm/tpm0/pcr-sha256/{index}");
    fs::read_to_string(&path).about(&path)?.trim().to_lowercase().parse().about(&path)
}

/// Extends a PCR in the SHA-256 bank.
pub fn extend_pcr(index: u8, digest: &Sha256) -> Result {
    /// The size of the authorization area, and a password session with an empty password.
    const SESSION: [u8; 13] = [0, 0, 0, 9, 0x40, 0, 0, 9, 0, 0, 0, 0, 0];
    let body = [&[0, 0, 0, index][..], &SESSION, &[0, 0, 0, 1], &SHA256, &digest.0].concat();
    match transmit(0x8002, 0x182, &body)? {
        (0, _) => Ok(()),
        (code, _) => Err(format!("TPM2_PCR_Extend failed with the code {code:#x}")),
    }
}

/// The name of the storage root key, which is lost when the TPM is cleared; `None` if it has none yet.
pub fn srk_name() -> Result<Option<Vec<u8>>> {
    match transmit(0x8001, 0x173, &SRK_HANDLE.to_be_bytes())? {
        (0, body) => Ok(Some(name_in(&body).ok_or("TPM2_ReadPublic returned a short response")?.to_vec())),
        (NO_SUCH_HANDLE, _) => Ok(None),
        (code, _) => Err(format!("TPM2_ReadPublic failed with the code {code:#x}")),
    }
}

/// The second of the sized buffers in a response to `TPM2_ReadPublic`.
fn name_in(body: &[u8]) -> Option<&[u8]> {
    fn sized(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
        let (size, rest) = bytes.split_first_chunk()?;
        rest.split_at_checked(u16::from_be_bytes(*size).into())
    }
    Some(sized(sized(body)?.1)?.0).filter(|name| !name.is_empty())
}

/// Sends a command, and returns the response's code and body.
fn transmit(tag: u16, command: u32, body: &[u8]) -> Result<(u32, Vec<u8>)> {
    const HEADER_BYTES: usize = 10;
    let size = (HEADER_BYTES + body.len()) as u32;
    let request = [&tag.to_be_bytes()[..], &size.to_be_bytes(), &command.to_be_bytes(), body].concat();
    let mut device = File::options().read(true).write(true).open(DEVICE).about(DEVICE)?;
    let mut retries = 0..BUSY_RETRIES;
    loop {
        let mut response = [0; 4096];
        let length = device.write_all(&request).and_then(|()| device.read(&mut response)).about(DEVICE)?;
        let ([.., a, b, c, d], body) =
            response[..length].split_first_chunk::<HEADER_BYTES>().ok_or("the TPM does not respond")?;
        let code = u32::from_be_bytes([*a, *b, *c, *d]);
        if !BUSY.contains(&code) || retries.next().is_none() {
            return Ok((code, body.to_vec()));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[cfg(test)]
mod mutation {
    use super::name_in;

    #[test]
    fn a_name_follows_the_public_area() {
        let response = b"\0\x03pub\0\x04name\0\x09qualified";
        assert_eq!(name_in(response), Some(&b"name"[..]));
        proa_test_mutation::check_bytes(10_000, &[response], |body| {
            name_in(body).inspect(|name| assert!((1..=body.len() - 4).contains(&name.len()))).is_some()
        });
    }
}
