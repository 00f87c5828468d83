//! A machine with a TPM, on disks that lose and tear the writes that were not flushed when the power is cut.

use proa_qemu::{Accel, Image};
use proa_test_support::console::Machine;
use proa_test_support::forgetful_disk::ForgetfulDisk;
use proa_test_support::prerequisites::image_dir;

use super::{Host, start_tpm};
use crate::unattended::site::Site;

/// The only machine of a site, while it has power.
pub(super) struct Powered {
    pub host: Host,
    /// The system disk and the data disk.
    pub disks: [ForgetfulDisk; 2],
}

impl Powered {
    pub fn on(site: &Site) -> Self {
        let home = &site.operator.home;
        site.operator.attempt("rm -f *.nbd; ln -f 1.data data.disk");
        let disks = ["1.disk", "data.disk"].map(|name| ForgetfulDisk::serve(&home.join(name), Vec::new()));
        let (tpm, mut arguments) = start_tpm(site, 1);
        for disk in &disks {
            arguments += &format!(
                " -drive file=nbd+unix:///?socket={},if=virtio,format=raw,cache=writeback",
                disk.socket().display()
            );
        }
        arguments += " -netdev tap,id=lan,ifname=tap1,script=no,downscript=no -device virtio-net-pci,netdev=lan,mac=bc:24:11:00:00:01";
        let arguments = arguments.replace("HOME", home.to_str().unwrap());
        let accel = Accel::find(&Image::open(&image_dir()).unwrap(), home).unwrap();
        let machine =
            Machine::with(accel, &[], "".as_ref(), &[], &Vec::from_iter(arguments.split_whitespace()));
        Self { host: Host(machine, Some(tpm)), disks }
    }

    pub fn cut(self, random: &mut fastrand::Rng) {
        drop(self.host);
        println!("power cut: {:?}", self.disks.map(|disk| disk.cut(|| random.u64(..))));
    }
}

pub(super) fn seeded() -> fastrand::Rng {
    let seed =
        std::env::var("PROA_SEED").ok().and_then(|it| it.parse().ok()).unwrap_or_else(|| fastrand::u64(..));
    println!("PROA_SEED={seed}");
    fastrand::Rng::with_seed(seed)
}
