//! The updater's memory does not depend on the size of the system.
//!
//! The kernel records no peak of anonymous memory, and a small update is over in some milliseconds, so
//! polling can miss its peak. The server therefore withholds the end of the payload until the test has
//! measured the updater with all of its buffers in use.

use std::{
    io::Write as _,
    sync::{Arc, OnceLock},
};

use proa_test_support::updater::{Machine, Publisher, Release, Server, Wish, offer, respond, system};
use proa_update_model::verity::{BLOCK_BYTES, leaves_offset};

const MIB: usize = 1 << 20;
/// The end of the payload that is withheld: part of the data of its last operation.
const WITHHELD_BYTES: usize = 256 << 10;
/// The updater writes the leaves of the hash tree in batches, each for this much data.
const BATCH_BYTES: usize = 16 * MIB;
/// Bytes of data per byte of the hash tree's leaves.
const DATA_PER_LEAF_BYTE: usize = BLOCK_BYTES / 32;

/// A system of zeros, which is quick to compress, except in its first and last MiB.
fn sparse_system(bytes: usize) -> Vec<u8> {
    let (mut data, noise) = (vec![0; bytes], system(MIB as u64, 2));
    data[..MIB].copy_from_slice(&noise);
    data[bytes - MIB..].copy_from_slice(&noise);
    data[40..48].copy_from_slice(&(bytes as u64).to_le_bytes());
    data
}

/// Serves `release`, but sends the end of its payload only once `resume` is set.
fn stalling_server(release: Arc<Release>, resume: Arc<OnceLock<()>>) -> Server {
    Server::start(move |request, stream| {
        let Some((from, to)) = request.range else {
            return respond(stream, "200 OK", "", offer(request, &release).as_bytes());
        };
        let (from, end, total) = (from as usize, to as usize + 1, release.payload.len());
        let stall = (total - WITHHELD_BYTES).clamp(from, end);
        let head = format!(
            "HTTP/1.1 206 Partial Content\r\nContent-Length: {}\r\nConnection: close\r\n\
             Content-Range: bytes {from}-{to}/{total}\r\n\r\n",
            end - from
        );
        // Writing fails if the updater has timed out. It then sends another request.
        let _ = stream.write_all(&[head.as_bytes(), &release.payload[from..stall]].concat());
        if stall < end {
            resume.wait();
            let _ = stream.write_all(&release.payload[stall..end]);
        }
    })
}

/// The updater's highest anonymous memory while it installs a system of `mib` MiB.
fn peak_kib(mib: usize) -> u64 {
    let directory = tempfile::tempdir().unwrap();
    let publisher = Publisher::new(&directory.path().join("keys"));
    let release = Arc::new(publisher.release(&sparse_system(mib * MIB), None, &Wish::default()));
    let running = system(MIB as u64, 1);
    let machine = Machine::new(&directory.path().join("machine"), mib as u64 + 4, &publisher, &running);
    let resume = Arc::new(OnceLock::new());
    let mut engine = machine.start(&stalling_server(Arc::clone(&release), Arc::clone(&resume)), &[]);

    // The last block of leaves that can be written before the withheld data arrives.
    let leaves = leaves_offset((mib * MIB / BLOCK_BYTES) as u64) as usize;
    let end = leaves + (mib * MIB - BATCH_BYTES) / DATA_PER_LEAF_BYTE;
    let block = end - BLOCK_BYTES..end;
    engine.wait_for("the hash tree", |_| machine.slot_b_range(block.clone()) == release.slot[block.clone()]);
    let stalled_kib = engine.anonymous_peak_kib().expect("the updater is running");
    assert!(!machine.is_updated(), "the update finished without the end of its payload");

    resume.set(()).unwrap();
    engine.wait_for("the update", |_| machine.is_updated());
    let final_kib = engine.kill().expect("the updater is running");
    machine.assert_updated(&release);
    stalled_kib.max(final_kib)
}

/// The block hashes of the larger system alone are 2 MiB more. Bounded buffers that the smaller one
/// does not fill account for about 0.5 MiB.
#[test]
fn memory_does_not_grow_with_the_system() {
    let (small, large) = (peak_kib(32), peak_kib(288));
    println!("peak {small} KiB for 32 MiB, {large} KiB for 288 MiB");
    assert!(large < small + 1024, "{small} KiB for 32 MiB and {large} KiB for 288 MiB");
}
