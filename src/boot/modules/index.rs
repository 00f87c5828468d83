//! Decides which kernel modules to load, in which order, and with which options.

use std::ffi::CString;

use proa_base::cmdline::Word;

/// One line of an index. Tabs separate its name, its files and its aliases.
struct Driver {
    /// The module and its dependencies, in load order.
    files: Vec<String>,
    /// Patterns for the modaliases of its devices. `*` loads it on every machine.
    aliases: Vec<String>,
    is_wanted: bool,
}

/// The drivers that are not loaded yet. Their order determines the names of disks and network interfaces.
pub struct Index(Vec<Driver>);

impl Index {
    /// Omits the drivers in `modprobe.blacklist=`.
    pub fn parse(text: &str, words: &[Word]) -> Self {
        let lists = words.iter().filter(|word| word.key == proa_config::boot_parameters::BLACKLIST);
        let blacklist: Vec<String> = lists
            .filter_map(|word| word.value.as_deref())
            .flat_map(|it| it.split(','))
            .map(module_name)
            .collect();
        let list = |field: &str| field.split_whitespace().map(str::to_owned).collect::<Vec<_>>();
        let driver = |line: &str| {
            let mut fields = line.split('\t');
            fields.next().filter(|name| !blacklist.contains(&module_name(name)))?;
            let (files, aliases) = (list(fields.next()?), list(fields.next()?));
            Some(Driver { files, is_wanted: aliases == ["*"], aliases })
        };
        Self(text.lines().filter_map(driver).collect())
    }

    /// The files of all drivers.
    pub fn files(&self) -> impl Iterator<Item = &str> {
        self.0.iter().flat_map(|driver| &driver.files).map(String::as_str)
    }

    /// Selects every driver that supports a device.
    pub fn add_device(&mut self, modalias: &str) {
        for driver in self.0.iter_mut().filter(|driver| !driver.is_wanted) {
            driver.is_wanted = driver.aliases.iter().any(|pattern| matches(pattern, modalias));
        }
    }

    /// Removes the first selected driver and returns its files.
    pub fn take_next(&mut self) -> Option<Vec<String>> {
        let position = self.0.iter().position(|driver| driver.is_wanted)?;
        Some(self.0.remove(position).files)
    }
}

fn matches(pattern: &str, modalias: &str) -> bool {
    // Nearly all of the thousands of patterns differ before their first wildcard.
    let difference = pattern.bytes().zip(modalias.bytes()).find(|(expected, found)| expected != found);
    if difference.is_some_and(|(expected, _)| !matches!(expected, b'*' | b'?' | b'[')) {
        return false;
    }
    let (Ok(pattern), Ok(modalias)) = (CString::new(pattern), CString::new(modalias)) else { return false };
    // SAFETY: both strings are zero-terminated and outlive the call.
    unsafe { libc::fnmatch(pattern.as_ptr(), modalias.as_ptr(), 0) == 0 }
}

/// The kernel's name for the module in a file.
pub fn module_name(file: &str) -> String {
    file.rsplit('/').next().unwrap_or(file).trim_end_matches(".ko.xz").replace('-', "_")
}

/// The `MODULE.OPTION=` parameters, which the kernel itself applies only to built-in drivers.
pub fn options(module: &str, words: &[Word]) -> String {
    let prefix = format!("{}.", module.replace('_', "-"));
    let option = |word: &Word| {
        let name = word.key.strip_prefix(&prefix)?;
        Some(word.value.as_ref().map_or_else(|| name.to_owned(), |value| format!("{name}=\"{value}\"")))
    };
    words.iter().filter_map(option).collect::<Vec<_>>().join(" ")
}

/// The path below `/dev` and the device numbers in a line of `modules.devname`.
pub fn node(line: &str) -> Option<(&str, u32, u32)> {
    let mut fields = line.split(' ').skip(1);
    let (path, (major, minor)) = (fields.next()?, fields.next()?.strip_prefix('c')?.split_once(':')?);
    Some((path, major.parse().ok()?, minor.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proa_base::cmdline::parse;

    const INDEX: &str = "virtio_net\tfailover virtio_net\tvirtio:d01v*\ne1000\te1000\tpci:v8086d100[EF]* acpi*:E1:*\n\
                         ext4\tcrc32c ext4\t*\nunused\tunused\t\n";

    #[test]
    fn drivers_load_once_in_the_order_of_the_index() {
        #[rustfmt::skip]
        let rows = [
            ("no devices",     "",                              "",                                "crc32c ext4"),
            ("other devices",  "pci:v8086d1001 virtio:d02v1 p", "",                                "crc32c ext4"),
            ("two of a kind",  "pci:v8086d100Es acpi:X:E1:",    "",                                "e1000 crc32c ext4"),
            ("two drivers",    "pci:v8086d100F virtio:d01v1",   "",                                "failover virtio_net e1000 crc32c ext4"),
            ("blacklist",      "pci:v8086d100F virtio:d01v1",   "modprobe.blacklist=a,virtio-net", "e1000 crc32c ext4"),
        ];
        for (name, devices, line, want) in rows {
            let mut index = Index::parse(INDEX, &parse(line));
            devices.split_whitespace().for_each(|device| index.add_device(device));
            let files: Vec<_> = std::iter::from_fn(|| index.take_next()).flatten().collect();
            assert_eq!(files.join(" "), want, "{name}");
        }
    }

    #[test]
    fn a_module_gets_only_its_own_parameters() {
        let words = parse("dm_mod.a_b=1 dm-mod.c dm_mod2.d=1 dm_mod.e=\"f g\" -- dm_mod.h");
        assert_eq!(options(&module_name("modules/6.1/md/dm-mod.ko.xz"), &words), r#"a-b="1" c e="f g""#);
    }

    #[test]
    fn static_nodes_are_read_without_the_comment() {
        assert_eq!(node("tun net/tun c10:200"), Some(("net/tun", 10, 200)));
        assert_eq!(node("# Device nodes to trigger on-demand module loading."), None);
    }
}
