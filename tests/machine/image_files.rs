//! The files of the built image.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use proa_test_support::prerequisites::{has_image, image_dir};
use proa_test_support::released;
use proa_update_disk::{Disk, Slots};

/// The output of a script that has `path` in `$0`.
fn output(script: &str, path: &Path) -> String {
    let output = Command::new("bash").args(["-euo", "pipefail", "-c", script]).arg(path).output().unwrap();
    assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn owners_and_modes_do_not_depend_on_the_builder() {
    if !has_image() {
        return;
    }
    let script = r#"unsquashfs -lln -d / "$0" | grep -vE '^(-rw-r--r--|[-d]rwxr-xr-x|lrwxrwxrwx) 0/0 ' |
        awk '{ print $1, $2, $6 }' | tr -s /"#;
    let want = "drwx------ 0/0 /root\n-rwsr-xr-x 0/0 /usr/bin/mount\n-rwsr-xr-x 0/0 /usr/bin/sudo\n\
                -rwsr-xr-x 0/0 /usr/bin/umount\n";
    assert_eq!(output(script, &image_dir().join("slot")), want);
}

#[test]
fn validation_of_user_data_knows_the_programs() {
    if has_image() {
        let script = r#"diff <(LC_ALL=C ls "$0"/root/usr/bin) <(tr -s ' ' '\n' <src/provision/model/programs.txt) >&2"#;
        assert_eq!(output(script, &image_dir()), "");
    }
}

#[test]
fn a_release_of_this_image_declares_that_it_unlocks_disks() {
    if has_image() {
        let slot = proa_release::seal::Slot::read(&image_dir().join("slot")).unwrap();
        assert!(slot.has_name("unlocks-luks2") && !slot.has_name("unlocks-luks"));
    }
}

#[test]
fn the_kernel_is_hardened() {
    const OPTIONS: &str = "INIT_ON_ALLOC_DEFAULT_ON HARDENED_USERCOPY FORTIFY_SOURCE SLAB_FREELIST_RANDOM
        SLAB_FREELIST_HARDENED SHUFFLE_PAGE_ALLOCATOR RANDOMIZE_BASE RANDOMIZE_MEMORY RANDOMIZE_KSTACK_OFFSET_DEFAULT
        LIST_HARDENED STACKPROTECTOR_STRONG STRICT_KERNEL_RWX VMAP_STACK X86_UMIP STRICT_DEVMEM IO_STRICT_DEVMEM
        BPF_UNPRIV_DEFAULT_OFF SECURITY_YAMA SECURITY_DMESG_RESTRICT SECCOMP_FILTER CPU_MITIGATIONS MICROCODE";
    if !has_image() {
        return;
    }
    let config = output(r#"cat "$0"/root/usr/lib/modules/*/config"#, &image_dir());
    for option in OPTIONS.split_whitespace() {
        assert!(config.contains(&format!("\nCONFIG_{option}=y\n")), "{option}");
    }
    let loader = output(r#"mtype -i "$0/proa.img@@1M" ::/syslinux/syslinux.cfg"#, &image_dir());
    assert!(
        loader.contains(" panic=10") && !loader.contains("init_on_alloc") && !loader.contains("mitigations")
    );
    assert!(loader.starts_with("NOESCAPE 1\nALLOWOPTIONS 0\n"), "{loader}");
    let first_archive = output(r#"cpio --quiet -t <"$0/initrd""#, &image_dir());
    assert!(first_archive.contains("kernel/x86/microcode/AuthenticAMD.bin"), "{first_archive}");
}

#[test]
fn every_driver_of_the_last_release_remains() {
    let Some(image) = released::unpack(released::LATEST) else { return };
    let disk = image.path().join("proa.img");
    let slots = Slots::find(Disk::open(&disk, 512).unwrap()).unwrap().unwrap();
    let (offset, _) = slots.disk().extent(slots.partition(0));
    let names = |list: String| -> BTreeSet<String> {
        let name =
            |line: &str| line.split(".ko").next().unwrap().rsplit('/').next().unwrap().replace('-', "_");
        list.lines().map(name).collect()
    };
    let lists = "'usr/lib/x86_64-linux-gnu/kernel/modules/*/modules.'{builtin,dep}";
    let old = names(output(&format!(r#"unsquashfs -o {offset} -cat "$0" {lists}"#), &disk));
    assert!(old.contains("wireguard") && old.contains("virtio_blk"), "{old:?}");
    let modules = fs::canonicalize(image_dir().join("root/usr/lib/modules")).unwrap();
    let new = names(output(r#"cat "$0"/*/modules.{builtin,dep}"#, &modules));
    assert_eq!(old.difference(&new).next(), None);
}
