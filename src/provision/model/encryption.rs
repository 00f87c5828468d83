//! Puts the file systems of an encrypted machine into LUKS2 volumes, if the user data has not done so itself.

use crate::{Config, Content, Kind, Luks};

impl Config {
    /// Adds a volume below each file system, and points the mounts of its device to the volume.
    pub fn encrypt_data_disks(&mut self) {
        let (volumes, mut moved) = (&mut self.storage.luks, Vec::new());
        for filesystem in self.storage.filesystems.iter_mut().filter(|it| it.format != "none") {
            let is_mapped =
                ["/dev/mapper/", "/dev/disk/by-id/dm-"].iter().any(|it| filesystem.device.starts_with(it));
            if is_mapped {
                continue;
            }
            let mut names = (1..).map(|number| format!("data{number}"));
            let name = names
                .find(|name| volumes.iter().all(|it| it.name != *name))
                .expect("there are more names than volumes");
            let (device, wipe, wipe_unknown) =
                (filesystem.device.clone(), filesystem.wipe, filesystem.wipe_unknown);
            let volume = Luks { name, device, wipe, wipe_unknown, ..Luks::default() };
            [filesystem.device, _] = volume.paths();
            moved.push((volume.device.clone(), filesystem.device.clone()));
            volumes.push(volume);
        }
        let is_mount =
            |path: &str| path == "/etc/fstab" || [".mount", ".swap"].iter().any(|it| path.contains(it));
        for (_, entry) in self.files.iter_mut().filter(|(path, _)| is_mount(path)) {
            let Kind::File { parts, .. } = &mut entry.kind else { continue };
            for part in parts {
                if let Content::Inline(bytes) | Content::Template(bytes) = part
                    && let Ok(text) = str::from_utf8(&bytes.0)
                {
                    bytes.0 = text
                        .split_inclusive('\n')
                        .map(|line| redirect(line, &moved))
                        .collect::<String>()
                        .into();
                }
            }
        }
    }
}

/// A line of fstab or of a mount unit, with its device replaced if that has moved.
fn redirect(line: &str, moved: &[(String, String)]) -> String {
    let setting = line.split_once('=').filter(|(key, _)| key.trim() == "What");
    let source = setting.map_or(line, |(_, value)| value).split_whitespace().next().unwrap_or_default();
    let path = source
        .replace("PARTLABEL=", "/dev/disk/by-partlabel/")
        .replace("PARTUUID=", "/dev/disk/by-partuuid/");
    moved
        .iter()
        .find(|(old, _)| *old == path)
        .map_or(line.to_owned(), |(_, new)| line.replacen(source, new, 1))
}
