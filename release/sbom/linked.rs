//! The components that are compiled into the binary. They are saved beside it, because a rebuild has no Cargo.

use std::fs;
use std::path::Path;

use super::{Component, copy, crates, debian};
use crate::error::{Error, content, file};

const INDEX: &str = "components.json";

/// Saves the components and their license texts in `directory`. The working directory must be the repository.
///
/// # Errors
/// Cargo or dpkg fails, or a license is not allowed.
pub fn save(directory: &Path) -> Result<(), Error> {
    let mut components = debian::static_libraries()?;
    components.extend(crates::linked()?);
    for Component { id, texts, .. } in &mut components {
        for (name, path) in texts {
            let relative = Path::new(id).join(name);
            copy(path, &directory.join(&relative))?;
            *path = relative;
        }
    }
    let path = directory.join(INDEX);
    let json = serde_json::to_vec(&components).map_err(|error| content(&path, error))?;
    fs::write(&path, json).map_err(file("writing", path))
}

/// Reads what [`save`] has written.
pub(super) fn read(directory: &Path) -> Result<Vec<Component>, Error> {
    let path = directory.join(INDEX);
    let json = fs::read(&path).map_err(file("reading", &path))?;
    let mut components: Vec<Component> =
        serde_json::from_slice(&json).map_err(|error| content(path, error))?;
    for path in components.iter_mut().flat_map(|it| it.texts.values_mut()) {
        *path = directory.join(&*path);
    }
    Ok(components)
}
