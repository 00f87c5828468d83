//! The routes that operate a machine, and the list of all routes.

use std::collections::VecDeque;

pub use proa_backup_model::routes::*;
use proa_machine_api::feed::{Follow, Probe};
use proa_machine_api::route::{Definition, Json, Stream};
use proa_machine_api::status::Checks;

use crate::config::{Apply, Change, Entry, Plan};
use crate::data_disk::DataMount;
use crate::identities::{Inventory, Keep, Order};
use crate::logs::{AuditEntry, Query};
use crate::{alerts, keys, recovery};

proa_machine_api::routes! {
    CHECKS         "GET"    "/v1/checks"          Project  "run checks"             ()                      => Json<Checks>,
    AUDIT          "GET"    "/v1/audit"           Project  "read audit log"         ()                      => Json<VecDeque<AuditEntry>>,
    METRICS        "GET"    "/metrics"            Project  "read metrics"           ()                      => Stream,
    TARGETS        "GET"    "/v1/targets"         Project  "list metrics targets"   ()                      => Json<serde_json::Value>,
    DAEMON_METRICS "GET"    "/metrics/"           Project  "read metrics"           ()                      => Stream,
    PACKAGE        "GET"    "/packages/"          Viewer   "download package"       Stream                  => Stream,
    LOGS           "POST"   "/v1/logs"            Operator "read logs"              Json<Query>             => Stream,
    EXEC           "POST"   "/v1/exec"            Operator "exec"                   Stream                  => Stream,
    READ_FILE      "GET"    "/v1/files/"          Operator "read file"              ()                      => Stream,
    WRITE_FILE     "PUT"    "/v1/files/"          Operator "write file"             Stream                  => Json<String>,
    CONFIG         "GET"    "/v1/config"          Operator "read configuration"     ()                      => Json<Vec<Entry>>,
    PLAN_CONFIG    "POST"   "/v1/config/plan"     Operator "validate configuration" Json<Change>            => Json<Plan>,
    APPLY_CONFIG   "POST"   "/v1/config/apply"    Operator "apply configuration"    Json<Apply>             => Json<Plan>,
    CONFIRM_CONFIG "POST"   "/v1/config/confirm/" Operator "confirm configuration"  ()                      => Json<()>,
    REVERT_CONFIG  "POST"   "/v1/config/revert/"  Operator "revert configuration"   ()                      => Json<()>,
    KEY            "POST"   "/v1/key"             Operator "change cluster key"     Json<keys::Request>     => Json<()>,
    STAGE_SNAPSHOT "PUT"    "/v1/snapshot"        Operator "upload snapshot"        Stream                  => Json<String>,
    RECOVER        "POST"   "/v1/recovery"        Operator "recover store"          Json<recovery::Request> => Json<()>,
    ALERTS         "GET"    "/v1/alerts"          Viewer   "list alerts"            ()                      => Json<alerts::State>,
    TEST_ALERT     "POST"   "/v1/alerts/test"     Operator "test alerts"            ()                      => Json<()>,
    SILENCE        "POST"   "/v1/alerts/silences" Operator "silence alerts"         Json<alerts::Silence>   => Json<()>,
    SHARE_ALERTS   "POST"   "/v1/alerts/ledger"   Operator "share alerts"           Json<alerts::Ledger>    => Json<alerts::State>,
    REMOVE_MEMBER  "DELETE" "/v1/members/"        Operator "remove member"          ()                      => Json<()>,
    FORGET         "DELETE" "/v1/machines/"       Operator "remove machine"         ()                      => Json<()>,
    REFUSE         "PUT"    "/v1/retired/"        Operator "refuse machine"         ()                      => Json<()>,
    READMIT        "DELETE" "/v1/retired/"        Operator "readmit machine"        ()                      => Json<()>,
    DATA_DISKS     "GET"    "/v1/data-disks"      Operator "list data disks"        ()                      => Json<Vec<DataMount>>,
    WIPE           "POST"   "/v1/wipe/"           Operator "wipe machine"           ()                      => Json<()>,
    VERIFY_RELEASE "POST"   "/v1/releases/verify" Operator "verify release"         Json<String>            => Json<()>,
    PROBE_FEED     "POST"   "/v1/feed/probe"      Operator "probe update feed"      Json<String>            => Json<Probe>,
    FOLLOW_FEED    "POST"   "/v1/feed"            Operator "follow update feed"     Json<Follow>            => Json<()>,
    SYNC_PACKAGES  "POST"   "/v1/packages/sync"   Operator "replicate packages"     ()                      => Json<()>,
    IDENTITIES     "GET"    "/v1/identities"      Viewer   "list identities"        ()                      => Json<Inventory>,
    ISSUE          "POST"   "/v1/identities"      Operator "issue identity"         Json<Order>             => Json<String>,
    REVOKE         "DELETE" "/v1/identities/"     Operator "revoke identity"        ()                      => Json<()>,
    RENEW          "POST"   "/v1/identity"        Holder   "renew identity"         Json<String>            => Json<String>,
    KEEP           "POST"   "/v1/key/identities"  Operator "keep identities"        Json<Keep>              => Json<()>,
}

/// All routes of the machine API.
pub fn all() -> impl Iterator<Item = Definition> {
    let tables = [
        proa_machine_api::routes::TABLE,
        TABLE,
        proa_volume_operations_model::routes::TABLE,
        proa_image_model::routes::TABLE,
        proa_backup_model::routes::TABLE,
    ];
    tables.into_iter().flatten().copied()
}

#[cfg(test)]
mod tests {
    use proa_key::Role;
    use proa_machine_api::route::find;

    #[test]
    fn no_route_hides_another_and_viewers_only_read() {
        for route in super::all() {
            assert_eq!(find(super::all(), route.method, route.path), Some((route, "")));
            let changes = route.method != "GET" && route != super::RENEW.0;
            let reads = |role| route.access.allows(role, route.method);
            assert!(!(changes && (reads(Role::Viewer) || reads(Role::ProjectViewer))), "{route:?}");
            assert!(!route.access.allows(Role::App, "GET") && !route.access.allows(Role::Program, "GET"));
        }
    }
}
