//! The routes for volumes, which proad's worker serves.

use std::path::PathBuf;

use proa_machine_api::route::{Json, Stream};
pub use proa_machine_api::routes::*;
use proa_volume_model::pass::{Cursor, Offer};
use proa_volume_model::{disk::Disk, marker::Marker, operation::Message, trash::Entry};

proa_machine_api::routes! {
    EXPORT_VOLUME  "GET"    "/v1/volumes/"        Deployer "export volume"             ()                   => Stream,
    IMPORT_VOLUME  "PUT"    "/v1/volumes/"        Operator "import volume"             Stream               => Json<Option<PathBuf>>,
    READ_MARKERS   "GET"    "/v1/volume-markers/" Deployer "export volume metadata"    ()                   => Json<Vec<Marker>>,
    WRITE_MARKERS  "PUT"    "/v1/volume-markers"  Operator "import volume metadata"    Json<Vec<Marker>>    => Json<()>,
    DISK           "GET"    "/v1/disk"            Project  "list volumes"              ()                   => Json<Disk>,
    OFFER_VOLUME   "POST"   "/v1/volume-passes/"  Operator "send volume"               Json<Option<Cursor>> => Json<Offer>,
    VOLUME_MESSAGE "POST"   "/v1/volume-jobs/"    Deployer "continue volume operation" Json<Message>        => Json<bool>,
    UPLOAD_VOLUME  "PUT"    "/v1/volume-jobs/"    Deployer "upload volume"             Stream               => Json<()>,
    TRASH          "GET"    "/v1/trash"           Project  "list trash"                ()                   => Json<Vec<Entry>>,
    PURGE_TRASH    "DELETE" "/v1/trash/"          Deployer "purge trash"               ()                   => Json<()>,
}
