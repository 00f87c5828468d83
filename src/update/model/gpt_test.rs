//! The laws of [`super`] on disks in memory, of both sizes of sectors, cut off at every sector.

use super::{Fault, Geometry, Header, NoTable, PRIMARY_LBA, Partition, Place, Step, Table, create};
use crc32fast::hash as crc32;

use crate::{guid::Guid, layout};
use proptest::prelude::*;
use std::sync::LazyLock;

/// Disks of the same 512 sectors, short and long ones.
const GEOMETRIES: [Geometry; 2] =
    [Geometry { sector_bytes: 512, sectors: 512 }, Geometry { sector_bytes: 4096, sectors: 512 }];
const TABLE_BYTES: usize = 128 * 128;

/// A disk in memory.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Disk {
    sector: usize,
    bytes: Vec<u8>,
}

impl Disk {
    fn geometry(&self) -> Geometry {
        Geometry { sector_bytes: self.sector as u32, sectors: (self.bytes.len() / self.sector) as u64 }
    }

    fn put(&mut self, lba: u64, bytes: &[u8]) {
        let at = lba as usize * self.sector;
        self.bytes[at..at + bytes.len()].copy_from_slice(bytes);
    }

    /// A larger one with the same content.
    fn larger(&self, sectors: usize) -> Self {
        let mut larger = self.clone();
        larger.bytes.resize(self.bytes.len() + sectors * self.sector, 0);
        larger
    }

    /// How many sectors the entries take.
    fn table_sectors(&self) -> u64 {
        (TABLE_BYTES / self.sector) as u64
    }

    fn try_read(&self) -> Result<Table, NoTable> {
        Table::read(self.geometry(), |offset, bytes| Ok(self.bytes[offset as usize..][..bytes].to_vec()))
    }

    fn read(&self) -> Table {
        self.try_read().expect("a sound table")
    }

    /// The steps as single sectors, each with the number of syncs before it.
    fn sectors(&self, steps: &[Step]) -> Vec<(usize, u64, Vec<u8>)> {
        let (mut syncs, mut out) = (0, Vec::new());
        for step in steps {
            match step {
                Step::Sync => syncs += 1,
                Step::Write { offset, bytes } => {
                    let rests = (*offset as usize % self.sector, bytes.len() % self.sector);
                    assert_eq!(rests, (0, 0), "whole sectors");
                    let lbas = offset / self.sector as u64..;
                    let chunks = bytes.chunks(self.sector).zip(lbas);
                    out.extend(chunks.map(|(chunk, lba)| (syncs, lba, chunk.to_vec())));
                }
            }
        }
        out
    }

    fn perform(&mut self, steps: &[Step]) {
        for (_, lba, bytes) in self.sectors(steps) {
            self.put(lba, &bytes);
        }
    }
}

/// A disk with slots 3 and 4 and the state partition 9, written from the
/// specification and not with the code under test.
fn disk(geometry: Geometry) -> Disk {
    let mut entries = vec![0; TABLE_BYTES];
    for (number, type_guid, first) in
        [(3, layout::SLOT_TYPE, 64u64), (4, layout::SLOT_TYPE, 128), (9, layout::STATE_TYPE, 192)]
    {
        let entry = &mut entries[(number - 1) * 128..number * 128];
        entry[..16].copy_from_slice(&type_guid.0);
        entry[16..32].fill(number as u8);
        entry[32..40].copy_from_slice(&first.to_le_bytes());
        entry[40..48].copy_from_slice(&(first + 63).to_le_bytes());
        entry[48..56].copy_from_slice(&(0x0100_0000_0000_0004 + number as u64).to_le_bytes());
        // Behind the end of the name something of somebody's.
        entry[56..64].copy_from_slice(b"S\0\xe9\0\0\0\0\xd8");
    }
    let sector = geometry.sector_bytes as usize;
    let mut disk = Disk { sector, bytes: vec![0; geometry.sectors as usize * sector] };
    let (last, table_sectors) = (geometry.last_lba(), disk.table_sectors());
    let mut first = vec![0; 512];
    first[440..444].copy_from_slice(b"sign");
    first[446..462].copy_from_slice(&[0, 0, 2, 0, 0xee, 255, 255, 255, 1, 0, 0, 0, last as u8, 1, 0, 0]);
    first[510..].copy_from_slice(&[0x55, 0xaa]);
    disk.put(0, &first);
    for (own, other, at) in [(1, last, 2), (last, 1, last - table_sectors)] {
        let mut header = vec![0; 92];
        header[..8].copy_from_slice(b"EFI PART");
        header[8..12].copy_from_slice(&0x0001_0000u32.to_le_bytes());
        header[12..16].copy_from_slice(&92u32.to_le_bytes());
        let usable = (table_sectors + 2, last - table_sectors - 1);
        for (place, value) in [(24, own), (32, other), (40, usable.0), (48, usable.1), (72, at)] {
            header[place..place + 8].copy_from_slice(&value.to_le_bytes());
        }
        header[56..72].fill(0xaa);
        for (place, value) in [(80, 128u32), (84, 128), (88, crc32(&entries))] {
            header[place..place + 4].copy_from_slice(&value.to_le_bytes());
        }
        let checksum = crc32(&header);
        header[16..20].copy_from_slice(&checksum.to_le_bytes());
        disk.put(own, &header);
        disk.put(at, &entries);
    }
    disk
}

fn attributes(table: &Table) -> Vec<(u32, u64)> {
    table.partitions().iter().map(|partition| (partition.number, partition.attributes)).collect()
}

/// What may be wrong with a disk before a change starts. The last ones are larger than the
/// disk that the table was made for: by less than a backup, and by more.
fn damaged_disks(geometry: Geometry) -> Vec<(String, Disk)> {
    let sound = disk(geometry);
    let last = geometry.last_lba();
    let mut disks = vec![("sound", sound.clone())];
    for (name, lba) in [
        ("primary header", 1),
        ("primary entries", 3),
        ("backup header", last),
        ("backup entries", last - sound.table_sectors()),
    ] {
        let mut disk = sound.clone();
        disk.put(lba, &[0x55; 64]);
        disks.push((name, disk));
    }
    let mut half_changed = sound.clone();
    let steps = sound.read().change(&[(3, 7)]).expect("room");
    half_changed.perform(&steps[..3]);
    disks.push(("backup differs", half_changed));
    for (number, sectors) in [(0, 1), (0, 20), (0, 300), (2, 20), (2, 300), (3, 300), (5, 300)] {
        let (name, disk) = &disks[number];
        disks.push((name, disk.larger(sectors)));
    }
    let named = |(name, disk): (&str, Disk)| (format!("{name}, {} bytes a sector", disk.sector), disk);
    disks.into_iter().map(named).collect()
}

static DAMAGED: LazyLock<Vec<(String, Disk)>> =
    LazyLock::new(|| GEOMETRIES.into_iter().flat_map(damaged_disks).collect());

#[test]
fn partitions_keep_their_numbers() {
    for geometry in GEOMETRIES {
        let partitions = disk(geometry).read().partitions();
        let told: Vec<_> =
            partitions.iter().map(|p| (p.number, p.first_lba, p.last_lba, p.attributes)).collect();
        let high = 0x0100_0000_0000_0004;
        assert_eq!(told, [(3, 64, 127, high + 3), (4, 128, 191, high + 4), (9, 192, 255, high + 9)]);
        assert_eq!(partitions[2].type_guid, layout::STATE_TYPE);
        assert_eq!(partitions[2].guid, Guid([9; 16]));
        assert_eq!(partitions[0].name, "Sé");
    }
}

#[test]
fn damage_is_told_and_mended() {
    for (name, mut disk) in DAMAGED.clone() {
        let table = disk.read();
        let sound = self::disk(Geometry { sectors: 512, ..disk.geometry() });
        let is_larger = disk.bytes.len() > sound.bytes.len();
        let want = match name.split(',').next().expect("a first part") {
            "sound" if is_larger => Some((Place::Backup, Fault::NotAtEnd)),
            "sound" => None,
            "primary header" => Some((Place::Primary, Fault::NoHeader)),
            "primary entries" => Some((Place::Primary, Fault::EntriesChecksum)),
            "backup header" => Some((Place::Backup, Fault::NoHeader)),
            "backup entries" => Some((Place::Backup, Fault::EntriesChecksum)),
            _ => Some((Place::Backup, Fault::Stale)),
        };
        assert_eq!(table.damage().map(|(place, fault)| (place, fault.clone())), want, "{name}");
        let first = is_larger.then_some(&Fault::OtherLength(511));
        assert_eq!(table.first_sector_fault(), first, "{name}");
        let steps = table.repair().expect("room");
        assert_eq!(steps.is_empty(), want.is_none(), "{name}");
        disk.perform(&steps);
        assert_eq!((disk.read().damage(), disk.read().first_sector_fault()), (None, None), "{name}");
        assert!(is_larger || disk == sound, "{name}: mended to the byte");
        // Also without the primary there is a table now.
        disk.put(PRIMARY_LBA, &[0; 8]);
        assert_eq!(disk.read().partitions(), table.partitions(), "{name}");
    }
}

#[test]
fn a_change_cut_off_at_any_sector_is_old_or_new() {
    let new = 0x0021_0000_0000_0007;
    for (name, disk) in &*DAMAGED {
        let table = disk.read();
        let old = attributes(&table);
        let mut wanted = old.clone();
        wanted[1].1 = new;
        let writes = disk.sectors(&table.change(&[(4, new)]).expect("room"));
        for done in 0..=writes.len() {
            let mut cut = disk.clone();
            writes[..done].iter().for_each(|(_, lba, bytes)| cut.put(*lba, bytes));
            // The sector that was being written may hold anything.
            let mut torn = cut.clone();
            let found = cut.read();
            let got = attributes(&found);
            assert!(got == old || got == wanted, "{name}, {done} sectors: {got:x?}");
            cut.perform(&found.repair().expect("room"));
            assert_eq!(attributes(&cut.read()), got, "{name}, {done}: repair changes nothing else");
            assert_eq!(cut.read().damage(), None, "{name}, {done}");
            let Some((_, lba, _)) = writes.get(done) else {
                assert_eq!(got, wanted, "{name}");
                assert_eq!(found.damage(), None, "{name}: a change mends the other copy");
                break;
            };
            torn.put(*lba, &vec![0x55; disk.sector]);
            let got = attributes(&torn.read());
            assert!(got == old || got == wanted, "{name}, sector {lba} torn: {got:x?}");
        }
    }
}

proptest! {
    #[test]
    fn unsynced_sectors_may_land_in_any_order(
        damage in 0usize..26,
        bits in any::<[u64; 2]>(),
        window in 0usize..3,
        landed in proptest::collection::vec(any::<bool>(), 33),
    ) {
        let (name, disk) = &DAMAGED[damage];
        let table = disk.read();
        let old = attributes(&table);
        let mut wanted = old.clone();
        (wanted[0].1, wanted[1].1) = (bits[0], bits[1]);
        let steps = table.change(&[(3, bits[0]), (4, bits[1])]).expect("room");
        let mut cut = disk.clone();
        let mut chances = landed.iter();
        for (syncs, lba, bytes) in disk.sectors(&steps) {
            if syncs < window || syncs == window && *chances.next().expect("33 sectors a window") {
                cut.put(lba, &bytes);
            }
        }
        let got = attributes(&cut.read());
        prop_assert!(got == old || got == wanted, "{}: {:x?}", name, got);
    }

    #[test]
    fn garbage_is_refused_without_a_panic(
        bytes in proptest::collection::vec(any::<u8>(), 92),
        at in 8usize..92,
        geometry in 0usize..2,
    ) {
        let disk = disk(GEOMETRIES[geometry]);
        let mut sector = disk.bytes[disk.sector..2 * disk.sector].to_vec();
        sector[at..92].copy_from_slice(&bytes[at..]);
        // A right checksum lets the numbers themselves be looked at.
        sector[16..20].fill(0);
        let checksum = crc32(&sector[..92]);
        sector[16..20].copy_from_slice(&checksum.to_le_bytes());
        if let Ok(header) = Header::parse(&sector, PRIMARY_LBA, disk.geometry()) {
            let (start, length) = (header.entries_offset(), header.entries_bytes());
            prop_assert!(start + length as u64 <= disk.bytes.len() as u64);
            let _ = header.with_entries(vec![0; length]);
        }
    }
}

#[test]
fn both_copies_damaged_is_an_error_that_names_both() {
    for geometry in GEOMETRIES {
        let mut disk = disk(geometry);
        disk.put(1, &[0; 64]);
        disk.put(geometry.last_lba() - 1, &[1]);
        let error = disk.try_read().expect_err("no table");
        assert_eq!(
            error.to_string(),
            "both partition tables are unusable; primary: no header; backup: bad partition entry checksum"
        );
    }
}

#[test]
fn a_number_that_is_not_in_the_table_is_refused() {
    for number in [0, 5, 129] {
        let want = Err(Fault::DoesNotFit { field: "partition number", value: number.into() });
        assert_eq!(disk(GEOMETRIES[0]).read().change(&[(number, 0)]), want);
    }
}

#[test]
fn a_disk_that_was_cut_short_is_refused() {
    let disk = disk(GEOMETRIES[0]);
    let short = Geometry { sectors: 400, ..disk.geometry() };
    let got = Header::parse(&disk.bytes[512..1024], PRIMARY_LBA, short);
    assert_eq!(got, Err(Fault::DoesNotFit { field: "sector of the alternate header", value: 511 }));
}

#[test]
fn a_partition_takes_what_is_free_behind_it() {
    for geometry in GEOMETRIES {
        let mut larger = disk(geometry).larger(300);
        let table = larger.read();
        assert_eq!(table.extend(4), Ok(None), "another one lies behind it");
        let (gained, steps) = table.extend(9).expect("room").expect("free sectors");
        let writes = larger.sectors(&steps);
        for done in 0..=writes.len() {
            let mut cut = larger.clone();
            writes[..done].iter().for_each(|(_, lba, bytes)| cut.put(*lba, bytes));
            let last = cut.read().partitions()[2].last_lba;
            assert!(last == 255 || last == 255 + gained, "{done} sectors: {last}");
        }
        larger.perform(&steps);
        let table = larger.read();
        // Of 812 sectors the backup has the last ones.
        let end = 810 - larger.table_sectors();
        assert_eq!((table.partitions()[2].last_lba, table.damage()), (end, None));
        assert_eq!(table.extend(9), Ok(None));
    }
}

#[test]
fn the_first_sector_tells_the_length_of_the_disk() {
    let first = |disk: &Disk| u32::from_le_bytes(disk.bytes[458..462].try_into().expect("four bytes"));
    for geometry in GEOMETRIES {
        let mut larger = disk(geometry).larger(300);
        let before = larger.clone();
        larger.perform(&larger.read().repair().expect("room"));
        assert_eq!(first(&larger), 811);
        assert_eq!(&larger.bytes[..458], &before.bytes[..458], "the rest of it stays");
        // A length that no field has room for, and what a hybrid has beside it, are left alone.
        for (at, bytes) in [(458, [0xff; 4]), (478, [1, 0, 0, 0])] {
            let mut others = before.clone();
            others.bytes[at..at + 4].copy_from_slice(&bytes);
            assert_eq!(others.read().first_sector_fault(), None, "{at}");
        }
        let mut garbled = disk(geometry);
        garbled.put(0, &[0x55; 512]);
        assert_eq!(garbled.read().first_sector_fault(), Some(&Fault::NoSignature));
        garbled.perform(&garbled.read().repair().expect("room"));
        assert_eq!((first(&garbled), garbled.read().first_sector_fault()), (511, None));
    }
}

#[test]
fn a_new_table_is_sound_and_refuses_what_has_no_place() {
    let partition = |number, first_lba, last_lba| Partition {
        number,
        type_guid: layout::SLOT_TYPE,
        guid: Guid([number as u8; 16]),
        first_lba,
        last_lba,
        attributes: 1 << 48,
        name: "SLOT-Ä".to_owned(),
    };
    for geometry in GEOMETRIES {
        let bytes = vec![0xa5; geometry.offset(geometry.sectors) as usize];
        let mut disk = Disk { sector: geometry.sector_bytes as usize, bytes };
        let wanted = [partition(3, 64, 99), partition(1, 40, 63)];
        disk.perform(&create(geometry, Guid([7; 16]), &wanted).expect("room"));
        let table = disk.read();
        assert_eq!((table.damage(), table.first_sector_fault()), (None, None));
        assert_eq!(table.partitions(), [partition(1, 40, 63), partition(3, 64, 99)]);
        let last = geometry.last_lba();
        for (name, second) in [
            ("over another", partition(4, 99, 110)),
            ("around another", partition(4, 60, 110)),
            ("twice", partition(3, 100, 110)),
            ("no number", partition(0, 100, 110)),
            ("beyond the table", partition(129, 100, 110)),
            ("in the first copy", partition(4, 2, 10)),
            ("in the last copy", partition(4, 100, last)),
            ("backwards", partition(4, 110, 100)),
        ] {
            let refused = create(geometry, Guid([7; 16]), &[partition(3, 64, 99), second]);
            assert!(matches!(refused, Err(Fault::DoesNotFit { .. })), "{name}");
        }
    }
}
