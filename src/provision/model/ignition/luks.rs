//! Ignition's `storage.luks`. Any volume encrypts `/var` too, because that has the keys of the others.

use proa_config::encryption::{check_name, is_uuid};

use super::devices::{device, is_root_label, is_skipped};
use crate::{Luks, Result, builder::Builder, reader::Field};

pub fn translate(builder: &mut Builder, section: &Field) -> Result {
    let (items, mut has_tpm, mut excludes_tpm, mut servers) = (section.items(), false, false, Vec::new());
    builder.has_luks |= !items.is_empty();
    for item in &items {
        volume(builder, item)?;
        let clevis = item.get("clevis");
        clevis.get("custom").refuse("custom pins are not supported; use tpm2 or tang")?;
        clevis.get("threshold").convert("1, because any one way of unlocking suffices", |it| {
            ["0", "1"].contains(&it).then_some(())
        })?;
        has_tpm |= clevis.get("tpm2").is_on()?;
        // Whatever unlocks `/var` unlocks all volumes, so the strictest one decides.
        excludes_tpm |= clevis.get("tang").is_set() && !clevis.get("tpm2").is_on()?;
        for tang in clevis.get("tang").items() {
            tang.get("advertisement").ignore("the server must be reachable at the first boot");
            let thumbprint = tang.get("thumbprint").line()?.map(|it| format!("#{it}")).unwrap_or_default();
            crate::builder::push_unique(
                &mut servers,
                &format!("{}{thumbprint}", tang.get("url").required()?),
            );
        }
    }
    let is_chosen = builder
        .config
        .parameters
        .iter()
        .any(|it| ["proa.encrypt=tang", "proa.encrypt=tpm"].contains(&it.as_str()));
    if !items.is_empty() && (has_tpm || !servers.is_empty() || !is_chosen) {
        builder.set(section, "proa.encrypt", if excludes_tpm { "tang" } else { "true" })?;
    }
    if servers.is_empty() { Ok(()) } else { builder.set(section, "proa.tang", &servers.join(",")) }
}

fn volume(builder: &mut Builder, item: &Field) -> Result {
    item.get("keyFile").ignore("the keys are random, and the recovery key derives from the cluster key");
    item.ignore_keys("options openOptions", "Proa uses AES-XTS with cryptsetup's defaults");
    item.get("discard").ignore_unless(true, "discards are always allowed");
    if item.get("cex").get("enabled").is_on()? {
        return Err(item.error("Proa does not support IBM Crypto Express; use tpm2 or tang"));
    }
    let volume = Luks {
        name: item.get("name").required()?.to_owned(),
        device: device(&item.get("device"))?,
        wipe: item.get("wipeVolume").is_on()?,
        wipe_unknown: false,
        label: item.get("label").matching("at most 47 bytes", |it| it.len() < 48)?,
        uuid: item.get("uuid").matching("a UUID", is_uuid)?.map(|it| it.to_lowercase()),
    };
    if is_skipped(builder, &volume.device)
        || volume.device.split_once("label/").is_some_and(|(_, it)| is_root_label(it))
    {
        builder.skipped_devices.extend(volume.paths());
        return Ok(());
    }
    check_name(&volume.name).map_err(|error| item.get("name").error(&error))?;
    let volumes = &mut builder.config.storage.luks;
    match volumes.iter().find(|it| it.name == volume.name || it.device == volume.device) {
        Some(earlier) if *earlier == volume => Ok(()),
        Some(earlier) => {
            Err(item.error(&format!("the volume {} is already defined on {}", earlier.name, earlier.device)))
        }
        None => {
            volumes.push(volume);
            Ok(())
        }
    }
}
