//! `write_files`.

use crate::files::{self, MAX_CONTENT_BYTES};
use crate::{
    Content, Entry, Kind, Remote, Result, accounts, builder::Builder, encoding, reader::Field, scripts,
};

/// Modes that appear in decimal after a program has rewritten the YAML. Read as octal, none is useful.
const COMMON_MODES: [u32; 11] = [0o400, 0o440, 0o444, 0o555, 0o600, 0o640, 0o644, 0o664, 0o700, 0o750, 0o755];

pub fn translate(builder: &mut Builder, list: &Field) -> Result {
    for file in list.items() {
        let (path, owner) = (file.get("path"), file.get("owner"));
        let path = files::normalize(&path, path.required()?)?;
        let names = owner.line()?.unwrap_or_default();
        let (user, group) = names.split_once(':').unwrap_or((names, ""));
        let [user, group] =
            [user, group].map(|it| (!it.is_empty()).then(|| accounts::name(&owner, it.trim())).transpose());
        // Users are always created before files are written.
        file.get("defer").flag()?;
        let (parts, append) = (vec![builder.charge(&file, content(&file)?)?], file.get("append").is_on()?);
        let mode = mode(&file.get("permissions"))?.or((!append).then_some(0o644));
        builder.add_entry(
            &file,
            &path,
            Entry { mode, user: user?, group: group?, ..Entry::new(Kind::File { parts, append }) },
        )?;
    }
    Ok(())
}

fn mode(field: &Field) -> Result<Option<u32>> {
    field.convert("an octal mode such as 0644", |text| {
        match COMMON_MODES.into_iter().find(|it| it.to_string() == text) {
            Some(mode) => {
                field.warn(&format!("{text} is read as a decimal number, which is the mode 0{mode:o}"));
                Some(mode)
            }
            None => u32::from_str_radix(text.trim_start_matches("0o"), 8).ok().filter(|it| *it <= 0o7777),
        }
    })
}

fn content(file: &Field) -> Result<Content> {
    let (field, source) = (file.get("content"), file.get("source"));
    if source.is_set() {
        file.ignore_keys("content encoding", "the file is downloaded from its source");
        let url = source.get("uri");
        let mut remote = Remote::new(url.required()?).map_err(|error| url.error(&error))?;
        source
            .get("headers")
            .entries()?
            .iter()
            .try_for_each(|(name, value)| remote.add_header(name, value))?;
        return Ok(Content::Remote(remote));
    }
    let layers = file.get("encoding").convert("base64, gzip, gzip+base64 or text/plain", |it| {
        match it.to_ascii_lowercase().as_str() {
            "text/plain" => Some((false, false)),
            "b64" | "base64" => Some((true, false)),
            "gz" | "gzip" => Some((false, true)),
            "gz+b64" | "gz+base64" | "gzip+b64" | "gzip+base64" => Some((true, true)),
            _ => None,
        }
    })?;
    let ((is_base64, is_gzip), text) = (layers.unwrap_or_default(), field.text()?.unwrap_or_default());
    if !(is_base64 || is_gzip || field.is_binary()) {
        return Ok(scripts::content(text));
    }
    let decode = || {
        let bytes = if field.is_binary() { encoding::base64(text.as_bytes())? } else { text.into() };
        let bytes = if is_base64 { encoding::base64(&bytes)? } else { bytes };
        if is_gzip { encoding::gunzip(&bytes, MAX_CONTENT_BYTES) } else { Ok(bytes) }
    };
    decode().map(Content::inline).map_err(|error| field.error(&error))
}
