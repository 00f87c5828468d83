//! The disk of a Proa machine: what the image build writes and `/init` finds.
//!
//! | number | label        | holds                                       |
//! |--------|--------------|---------------------------------------------|
//! | 1      | `EFI-SYSTEM` | FAT: what firmware starts; `cmdline.txt`    |
//! | 3      | `SLOT-A`     | a root file system (squashfs)               |
//! | 4      | `SLOT-B`     | the other one, or nothing yet               |
//! | 9      | `STATE`      | ext4, optionally in LUKS2: `/var`           |
//!
//! Partitions are found by type, never by number or label: numbers and labels
//! are for people. The numbers are those CoreOS used for the same things.
//!
//! An encrypted state partition has its own GPT type, so a release without encryption finds nothing to repair. An
//! attribute marks it while it is being created; a missing header alone never permits formatting.

use crate::guid::Guid;

/// Type of a partition that holds one root file system with boot attributes.
///
/// Source: cgpt, `CoreOS rootfs`.
pub const SLOT_TYPE: Guid = Guid::from_text("5dfbf5f4-2848-4bac-aa5e-0d9a20b745a6");

/// Type of the partition that is mounted on `/var`.
///
/// Source: Discoverable Partitions Specification, "Variable Data Partition".
/// systemd's own generator mounts such a partition only when its GUID is made
/// from the machine id, so it does not get in the way of `/init`.
pub const STATE_TYPE: Guid = Guid::from_text("4d21b016-b534-45c2-a9fb-5c16e091fd2d");

/// The type of the state partition once it is encrypted. A release that cannot unlock it finds no state
/// partition, and so never runs e2fsck over the ciphertext.
///
/// Source: sfdisk, "Linux LUKS".
pub const ENCRYPTED_STATE_TYPE: Guid = Guid::from_text("ca7d7ccb-63ed-4c53-861c-1742536059cc");

/// The attribute of an encrypted state partition that is still being created, and so has no data. Only this
/// permits formatting it: a missing header may be a damaged one.
pub const ENCRYPTING: u64 = 1 << 48;

/// Type of the EFI system partition.
///
/// Source: UEFI specification, "5.3.3 GPT Partition Entry Array".
pub const ESP_TYPE: Guid = Guid::from_text("c12a7328-f81f-11d2-ba4b-00a0c93ec93b");

/// The attribute by which the first sector's program finds the boot partition where there is a
/// BIOS in place of UEFI.
///
/// Source: UEFI specification, "5.3.3 GPT Partition Entry Array", bit 2.
pub const BIOS_BOOTABLE: u64 = 1 << 2;

/// The boot partition's own GUID in every copy of the image, until the copy first starts.
pub const IMAGE_BOOT_GUID: Guid = image_guid(1);

/// The GUID of a partition in the image, by its number, or of its disk, which is 0: the same in
/// every build.
pub const fn image_guid(number: u32) -> Guid {
    let Guid(mut bytes) = Guid::from_text("70726f61-0000-4000-8000-000000000000");
    bytes[15] = number as u8;
    Guid(bytes)
}

/// File system of a slot.
pub const SLOT_FILE_SYSTEM: &str = "squashfs";

/// File system of the state partition.
pub const STATE_FILE_SYSTEM: &str = "ext4";

/// Label of the slot that stands at `index` among the slots of a disk.
///
/// `0` is `A`; from the 27th on it is `?`.
pub fn slot_letter(index: usize) -> char {
    let letter = u8::try_from(index).ok().filter(|index| *index < 26);
    letter.map_or('?', |index| char::from(b'A' + index))
}
