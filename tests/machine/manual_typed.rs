//! The commands of the manual as they stand there, typed at the console of a machine.
//!
//! `PROA_IMAGE_DIR` names the folder of the image (build).

use std::{fs, process::Command, time::Instant};

use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine, stick};
use proa_test_support::manual_steps::STEPS;
use proa_test_support::manual_steps::Step::{Given, Typed};
use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::{etcd, page::script};

#[test]
#[ignore = "long: make prove"]
fn what_the_manual_says_is_typed_as_it_stands() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let words = "proa.autologin proa.open etcd.discovery=lan://mycluster?size=1 fleet.listen=0.0.0.0:49153\n";
    let disk = stick(&image, dir.path(), words);
    let begun = Instant::now();
    let other_etcd = dir.path().join("etcd.tar");
    let mut pack = Command::new("tar");
    pack.args(["-c", "-f"]).arg(&other_etcd).arg("-C").arg(etcd::debian("3.4")).arg("etcd");
    assert!(pack.status().unwrap().success());
    let data = dir.path().join("data.img");
    fs::File::create(&data).unwrap().set_len(1 << 30).unwrap();
    let mut machine = Machine::start(accel, &[&disk, &other_etcd, &data], &disk, &[]);
    for step in STEPS {
        let script = match step {
            Given(script) => (*script).to_owned(),
            Typed(page, words, others) => script(page, words, others),
        };
        println!("{:6.1} s  {}", begun.elapsed().as_secs_f64(), script.trim_end());
        if script.contains("systemctl reboot") {
            machine.restart(&script);
            continue;
        }
        machine.run_all(&script);
    }
}
