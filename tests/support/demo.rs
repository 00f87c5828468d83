//! The demo application's images, `demo.proa.test/busybox` and `demo.proa.test/valkey`, on namespace machines.

use std::net::{SocketAddr, TcpListener};

use proa_qemu::registry;

use crate::namespaces::GATEWAY;
use crate::place::Place;
use crate::prerequisites::{as_root_in_namespaces, has_image, image_dir};
use crate::userland::Cluster;

/// Like [`Cluster::start`]. The machines can pull the images, and have the application in `/demo`.
pub fn start_cluster(count: usize, parameters: &str) -> Option<Cluster> {
    if !has_image() || !as_root_in_namespaces() {
        return None;
    }
    let (place, mirror) = (Place::new(count + 1), serve());
    for number in 1..=count {
        let files = place.path(&format!("machine{number}/files"));
        crate::namespaces::run(&format!("mkdir -p '{0}' && cp -R buildroot/demo '{0}'", files.display()));
    }
    Some(Cluster::start_in(place, count, &registry::with_mirror(parameters, mirror)))
}

/// Serves the images on the machines' network, which must exist. Returns the kernel parameters that use them.
pub fn serve_images() -> String {
    registry::with_mirror("", serve())
}

fn serve() -> SocketAddr {
    let images = image_dir().join("demo-images");
    assert!(images.is_dir(), "{} is missing; run `make demo-images`", images.display());
    let listener = TcpListener::bind((GATEWAY, 0)).unwrap();
    registry::serve(&listener, &images).unwrap();
    listener.local_addr().unwrap()
}

/// The counter on the demo's page. The page has none while the database is unavailable.
pub fn visits(page: &str) -> Option<usize> {
    page.split_once("Visits: ")?.1.split_once('<')?.0.parse().ok()
}
