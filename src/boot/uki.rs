//! Unified kernel images, as `buildroot/image.sh` builds them: a boot stub whose last sections are `.initrd` and
//! `.linux`.
//!
//! Source: Microsoft, "PE Format".

const SECTION_BYTES: usize = 40;

/// An image with the stub and the command line of `image`, of which the start suffices, and another kernel. `None`
/// if it has another layout, or a signature that this would break.
pub fn with_kernel(image: &[u8], initrd: &[u8], kernel: &[u8]) -> Option<Vec<u8>> {
    let short = |at: usize| Some(usize::from(u16::from_le_bytes(*image.get(at..)?.first_chunk()?)));
    let long = |at: usize| Some(u32::from_le_bytes(*image.get(at..)?.first_chunk()?) as usize);
    let header = long(0x3c)?;
    let optional = header + 24;
    let table = optional + short(header + 20)?;
    let count = short(header + 6)?.checked_sub(2)?;
    let sections = [count, count + 1].map(|index| table + index * SECTION_BYTES);
    let (page, block) = (long(optional + 32)?, long(optional + 36)?);
    let (mut address, stub_bytes) = (long(sections[0] + 12)?, long(sections[0] + 20)?);
    let is_in_stub = |at: usize| Some(long(at + 20)? + long(at + 16)? <= stub_bytes);
    let is_known = image.get(header..)?.starts_with(b"PE\0\0")
        && image.get(sections[0]..)?.starts_with(b".initrd\0")
        && image.get(sections[1]..)?.starts_with(b".linux\0\0")
        && short(optional)? == 0x20b
        && long(optional + 148)? == 0
        && [page, block].iter().all(|it| it.is_power_of_two() && *it <= 1 << 16)
        && (optional + 152..=stub_bytes.checked_sub(2 * SECTION_BYTES)?).contains(&sections[0])
        && (0..count).all(|index| is_in_stub(table + index * SECTION_BYTES) == Some(true));
    let mut new = image.get(..stub_bytes).filter(|_| is_known)?.to_vec();
    new.reserve_exact(initrd.len() + kernel.len() + 2 * block);
    // No symbol table, and no checksum, which firmware ignores.
    let mut fields = vec![(header + 12, 0), (header + 16, 0), (optional + 64, 0)];
    for (at, content) in sections.into_iter().zip([initrd, kernel]) {
        let (start, size) = (new.len(), content.len().next_multiple_of(block));
        fields.extend([(at + 8, content.len()), (at + 12, address), (at + 16, size), (at + 20, start)]);
        new.extend(content);
        new.resize(start + size, 0);
        address += content.len().next_multiple_of(page);
    }
    for (at, value) in fields.into_iter().chain([(optional + 56, address)]) {
        new[at..at + 4].copy_from_slice(&u32::try_from(value).ok()?.to_le_bytes());
    }
    Some(new)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod mutation {
    use std::{fs, process::Command};

    use super::with_kernel;

    #[test]
    fn binutils_read_the_new_kernel_and_the_old_command_line() {
        let directory = tempfile::tempdir().unwrap();
        let run = |script: &str| {
            let output =
                Command::new("sh").args(["-ec", script]).current_dir(directory.path()).output().unwrap();
            assert!(output.status.success(), "{script}: {output:?}");
        };
        run("printf '.text\\nret\\n.section .cmdline\\n.ascii \"quiet\"\\n' >stub.s
             printf '.section .%s,\"a\"\\n.ascii \"old\"\\n' initrd linux >>stub.s
             sed -i 's/[.]cmdline/&,\"a\"/' stub.s; as stub.s -o stub.o
             ld -e 0 -Ttext=0x1000 --section-start .cmdline=0x2000 --section-start .initrd=0x3000 \
                 --section-start .linux=0x4000 stub.o -o stub
             objcopy -O pei-x86-64 --file-alignment 512 --section-alignment 4096 stub old.efi");
        let (old, initrd) = (fs::read(directory.path().join("old.efi")).unwrap(), vec![b'i'; 5000]);
        fs::write(directory.path().join("new.efi"), with_kernel(&old, &initrd, b"kernel").unwrap()).unwrap();
        run(
            "part() { objcopy -O binary -j .$1 new.efi part; cat part; }
             [ $(part cmdline) = quiet ]; [ $(part linux) = kernel ]; [ $(part initrd | wc -c) = 5000 ]
             objdump -h new.efi | grep '[.]linux .* 0*5000 '; objdump -p new.efi | grep 'SizeOfImage.*6000$'",
        );
        proa_test_mutation::check_bytes(10_000, &[old], |image| {
            let new = with_kernel(image, b"initrd", b"kernel");
            new.inspect(|new| assert_eq!(with_kernel(new, b"initrd", b"kernel").as_ref(), Some(new)))
                .is_some()
        });
    }
}
