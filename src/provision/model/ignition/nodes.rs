//! Ignition's files, directories and links.

use super::devices::{Mounts, SYSTEM_DISK};
use super::resource::Downloads;
use crate::{Entry, Kind, Result, accounts, builder::Builder, files, reader::Field};

pub fn translate(builder: &mut Builder, storage: &Field, mounts: &Mounts, downloads: &Downloads) -> Result {
    for list in ["directories", "files", "links"] {
        for item in storage.get(list).items() {
            // Only version 2 names a file system, and only it overwrites files by default.
            let name = item.get("filesystem").line()?;
            let mount = mounts.get(name.unwrap_or("root")).ok_or_else(|| {
                item.get("filesystem").error("expected root or a name from storage.filesystems")
            })?;
            let Some(root) = mount else {
                item.ignore(SYSTEM_DISK);
                continue;
            };
            let resolve =
                |field: Field| files::normalize(&field, &format!("{root}{}", files::absolute(&field)?));
            let overwrite = item.get("overwrite").flag()?.unwrap_or(name.is_some() && list == "files");
            let (kind, mode) = match list {
                "directories" => (Kind::Directory, mode(&item)?),
                "files" => (file(builder, &item, downloads)?, mode(&item)?),
                _ if item.get("hard").is_on()? => (Kind::HardLink(resolve(item.get("target"))?), None),
                _ => (Kind::Symlink(item.get("target").required()?.to_owned()), None),
            };
            let entry = Entry {
                kind,
                mode,
                user: owner(&item.get("user"))?,
                group: owner(&item.get("group"))?,
                overwrite,
            };
            builder.add_entry(&item, &resolve(item.get("path"))?, entry)?;
        }
    }
    Ok(())
}

fn file(builder: &mut Builder, item: &Field, downloads: &Downloads) -> Result<Kind> {
    let (appended, mut parts) = (item.get("append"), Vec::new());
    parts.extend(downloads.resource(&item.get("contents"))?.map(|it| builder.charge(item, it)).transpose()?);
    if appended.peek().is_some() {
        return Ok(Kind::File { parts, append: appended.is_on()? });
    }
    // In version 3, a file without a source keeps its content.
    let append = item.get("contents").get("source").peek().is_none() && !item.get("filesystem").is_set();
    for part in appended.items() {
        parts.extend(downloads.resource(&part)?.map(|it| builder.charge(&part, it)).transpose()?);
    }
    Ok(Kind::File { parts, append })
}

fn mode(item: &Field) -> Result<Option<u32>> {
    let field = item.get("mode");
    let mode = field.convert("a decimal mode up to 4095, such as 420 for 0644", |text| {
        text.parse().ok().filter(|mode: &u32| *mode <= 0o7777 && mode.to_string() == text)
    })?;
    if let Some(mode @ (400 | 440 | 444 | 600..=777)) = mode {
        field.warn(&format!("modes are decimal, so {mode} means 0{mode:o}; for example, write 420 for 0644"));
    }
    Ok(mode)
}

fn owner(field: &Field) -> Result<Option<String>> {
    match accounts::id(&field.get("id"))? {
        Some(id) => {
            field.get("name").ignore("id takes precedence");
            Ok(Some(id.to_string()))
        }
        None => accounts::optional_name(&field.get("name")),
    }
}
