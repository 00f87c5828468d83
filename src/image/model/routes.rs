//! The routes for images. proad serves [`IMAGES`], which only reads the store, and its worker the others.

use proa_fleet_model::images::{Chain, Digest};
use proa_fleet_model::service::name::Name;
use proa_machine_api::route::{Json, Stream};
pub use proa_machine_api::routes::*;

use crate::registry::{Comparison, Login, Tag};
use crate::{Listed, builds::Note};

proa_machine_api::routes! {
    IMAGES       "GET"    "/v1/images"          Project  "list images"   ()     => Json<Vec<Listed>>,
    REUSE_BUILD  "POST"   "/v1/images/sources/" Deployer "look up build" ()     => Json<Option<Digest>>,
    BUILD        "POST"   "/v1/images/builds/"  Deployer "build image"   Stream => Stream,
    LOAD_IMAGE   "POST"   "/v1/images/uploads"  Operator "load image"    Stream => Stream,
    REMOVE_IMAGE "DELETE" "/v1/images/names/"   Operator "remove image"  ()     => Json<()>,
    NOTE_BUILD   "PUT"    "/v1/images/notes/"   Deployer "record build"  Json<(Name, Note)> => Json<()>,
    CHECK_LOGIN  "POST"   "/v1/images/logins"   Deployer "check login"   Json<Login> => Json<bool>,
    RESOLVE_TAG  "POST"   "/v1/images/lookups"  Deployer "resolve tag"   Json<Tag> => Json<String>,
    COMPARE_TAG  "GET"    "/v1/images/tags/"    Project  "compare tag"   ()     => Json<Option<Comparison>>,
    BUILDER      "GET"    "/v1/images/builder"  Viewer   "check builder" ()     => Json<()>,
    FETCH_IMAGE  "POST"   "/v1/images/fetches/" Operator "fetch image"   ()     => Json<Chain>,
    KEEP_IMAGE   "POST"   "/v1/images/copies/"  Operator "keep image"    ()     => Json<Chain>,
    EXPORT_IMAGE "POST"   "/v1/images/exports/" Operator "export image"  ()     => Json<Chain>,
    READ_BLOB    "GET"    "/v1/images/blobs/"   Operator "read image"    ()     => Stream,
    WRITE_BLOB   "PUT"    "/v1/images/blobs/"   Operator "restore image" Stream => Json<()>,
}
