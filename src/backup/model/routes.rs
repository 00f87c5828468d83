//! The routes for backups. proad serves [`BACKUP_STATUS`], which only reads the store, and its worker the others.

pub use proa_image_model::routes::*;
use proa_machine_api::route::{Json, Stream};
use proa_machine_api::status::Backup;
pub use proa_volume_operations_model::routes::*;

use crate::{api::Request, records::Overview};

proa_machine_api::routes! {
    CREATE_BACKUP "POST" "/v1/backups"       Operator "create backup"      ()            => Json<Backup>,
    READ_BACKUP   "GET"  "/v1/backups/"      Operator "read backup"        ()            => Stream,
    BACKUP_STATUS "GET"  "/v1/backup-status" Project  "read backup status" ()            => Json<Overview>,
    BACKUP_TARGET "POST" "/v1/backup-target" Deployer "use backup target"  Json<Request> => Stream,
}
