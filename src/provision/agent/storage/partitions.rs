//! Plans a GPT as a script for sfdisk.

use std::collections::BTreeMap;

use proa_provision_model::{Extent, Partition};
use serde::Deserialize;

use crate::Result;

/// The table in the output of `sfdisk --json`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Table {
    id: Option<String>,
    firstlba: Option<u64>,
    partitions: Vec<Row>,
}

impl Table {
    pub fn partition_count(&self) -> usize {
        self.partitions.len()
    }
}

/// A partition. sfdisk chooses the values that are absent.
#[derive(Clone, Default, PartialEq, Deserialize)]
#[serde(default)]
struct Row {
    node: String,
    start: Option<u64>,
    size: Option<u64>,
    r#type: Option<String>,
    uuid: Option<String>,
    name: Option<String>,
    attrs: Option<String>,
}

#[derive(Clone, Copy)]
pub struct Geometry {
    pub sector_bytes: u64,
    pub size_bytes: u64,
}

impl Geometry {
    fn sectors(self, extent: Extent) -> u64 {
        let mib = match extent {
            Extent::Sectors(sectors) => return sectors,
            Extent::Mib(mib) => mib,
            // The two tables and their alignment take 2 MiB.
            Extent::Percent(percent) => (self.size_bytes >> 20).saturating_sub(2) * percent / 100,
        };
        mib.saturating_mul((1 << 20) / self.sector_bytes)
    }
}

impl Row {
    fn new(partition: &Partition, geometry: Geometry) -> Self {
        let [start, size] = [partition.start, partition.size].map(|it| Some(geometry.sectors(it?)));
        let [r#type, uuid] =
            [&partition.type_guid, &partition.guid].map(|it| Some(it.as_ref()?.to_uppercase()));
        Self { start, size, r#type, uuid, name: partition.label.clone(), ..Self::default() }
    }

    fn number(&self) -> Option<u32> {
        self.node.rsplit(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
    }

    fn matches_except_size(&self, existing: &Self) -> bool {
        let texts =
            [(&self.r#type, &existing.r#type), (&self.uuid, &existing.uuid), (&self.name, &existing.name)];
        self.start.or(existing.start) == existing.start
            && texts.iter().all(|(new, old)| new.is_none() || new == old)
    }

    fn render(&self, number: u32) -> String {
        let escape = |name: &String| name.bytes().map(|byte| format!("\\x{byte:02x}")).collect::<String>();
        let fields = [
            self.start.map(|it| format!("start={it}")),
            self.size.map(|it| format!("size={it}")),
            Some(format!("type={}", self.r#type.as_deref().unwrap_or("L"))),
            self.uuid.as_ref().map(|it| format!("uuid={it}")),
            self.name.as_ref().map(|it| format!("name=\"{}\"", escape(it))),
            self.attrs.as_ref().map(|it| format!("attrs=\"{it}\"")),
        ];
        format!("part{number} : {}\n", fields.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}

/// The script for the whole new table; `None` if `table` already has the partitions.
pub fn script(table: &Table, partitions: &[Partition], geometry: Geometry) -> Result<Option<String>> {
    let old: BTreeMap<u32, Row> =
        table.partitions.iter().filter_map(|it| Some((it.number()?, it.clone()))).collect();
    let (mut rows, mut order) = (old.clone(), Vec::new());
    for partition in partitions {
        let new = Row::new(partition, geometry);
        let labeled = old.iter().find(|(_, row)| new.name.is_some() && row.name == new.name).map(|it| *it.0);
        let is_free = |number: &u32| {
            !rows.contains_key(number) && partitions.iter().all(|it| it.number != Some(*number))
        };
        let number =
            partition.number.or(labeled).or((1..=128).find(is_free)).ok_or("the partition table is full")?;
        let existing = rows.remove(&number);
        let row = match existing.clone().filter(|it| !partition.remove && new.matches_except_size(it)) {
            Some(row) if partition.resize && new.size.is_none_or(|size| Some(size) >= row.size) => {
                Row { size: new.size, ..row }
            }
            Some(row) if new.size.or(row.size) == row.size => row,
            _ if existing.is_some() && !partition.wipe => {
                return Err(format!(
                    "partition {number} exists and does not match; set wipePartitionEntry to replace it"
                ));
            }
            _ if partition.remove => continue,
            _ => new,
        };
        rows.insert(number, row);
        order.push(number);
    }
    if rows == old {
        return Ok(None);
    }
    // Partitions with fixed bounds come first, so that the others get the remaining space.
    let mut rows = Vec::from_iter(rows);
    rows.sort_by_key(|(number, it)| {
        (
            it.start.is_none(),
            it.size.is_none() && it.start.is_some(),
            order.iter().position(|it| it == number),
        )
    });
    let mut script = "label: gpt\n".to_owned();
    script.extend(table.id.as_ref().map(|id| format!("label-id: {id}\n")));
    script.extend(table.firstlba.map(|sector| format!("first-lba: {sector}\n")));
    script.extend(rows.iter().map(|(number, row)| row.render(*number)));
    Ok(Some(script))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_existing_partition_is_lost_only_with_a_wipe() {
        let row =
            Row { node: "/dev/nvme0n1p1".into(), start: Some(2048), size: Some(4096), ..Row::default() };
        let table = Table { partitions: vec![row], ..Table::default() };
        let first = |mib| Partition { number: Some(1), size: Some(Extent::Mib(mib)), ..Partition::default() };
        #[rustfmt::skip]
        let cases = [
            (first(2),                                Some("")),
            (first(3),                                None),
            (Partition { remove: true, ..first(2) },  None),
            (Partition { resize: true, ..first(1) },  None),
            (Partition { resize: true, ..first(3) },  Some("label: gpt\npart1 : start=2048, size=6144, type=L\n")),
            (Partition { wipe: true, ..first(1) },    Some("label: gpt\npart1 : size=2048, type=L\n")),
            (Partition::default(),                    Some("label: gpt\npart1 : start=2048, size=4096, type=L\npart2 : type=L\n")),
        ];
        for (partition, want) in cases {
            let geometry = Geometry { sector_bytes: 512, size_bytes: 1 << 30 };
            let result = script(&table, std::slice::from_ref(&partition), geometry);
            assert_eq!(result.ok().map(Option::unwrap_or_default).as_deref(), want, "{partition:?}");
        }
    }
}
