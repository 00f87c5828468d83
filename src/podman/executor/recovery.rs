//! Repairs container storage after a power failure during a pull, build, import or commit.

use std::collections::BTreeSet;

use proa_podman_model::{cleanup, store};

use crate::{Error, podman};

/// Verifies the images that have a layer other than the `synced` ones, and removes those that are
/// damaged and unused. No other operation may add images meanwhile.
///
/// # Errors
/// When podman cannot be started.
pub fn repair(synced: &BTreeSet<&str>) -> Result<(), Error> {
    let images = podman::records("overlay-images", "images.json");
    let suspects = store::doubtful(&images, &podman::records("overlay-layers", "layers.json"), synced);
    if !suspects.is_empty() {
        // This reads every layer, but a failure rarely falls between an image's record and its sync.
        let report = check(&[])?;
        let damaged = cleanup::damaged_images(&report);
        for image in &images {
            let id = image["id"].as_str().unwrap_or_default();
            if !damaged.contains(id) || !suspects.iter().any(|suspect| suspect == id) {
                continue;
            }
            if podman::remove_image(image) {
                eprintln!("docker: removed incomplete image {id} after an interrupted pull, build or import");
            } else {
                eprintln!(
                    "docker: image {id} is incomplete but in use; remove its containers, then run `docker rmi {id}`"
                );
            }
        }
    }
    // A later pull would reuse the incomplete layers that belong to no image. The repair that
    // removes them also removes every image that it considers damaged, so there must be none.
    if cleanup::damaged_images(&check(&["--quick"])?).is_empty() {
        check(&["--quick", "--repair"])?;
    } else {
        eprintln!("docker: container storage has damaged images; `podman system check` lists them");
    }
    Ok(())
}

/// The report of podman's storage check, which exits with an error if it finds anything.
fn check(options: &[&str]) -> Result<String, Error> {
    let output = podman::podman().args(["system", "check", "--max=0s"]).args(options).output();
    let output = output.map_err(|source| Error::Start { program: podman::PODMAN, source })?;
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}
