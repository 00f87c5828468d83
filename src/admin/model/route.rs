//! The routes of the machine API, and the role that each one requires.

use proa_key::Role;

/// The header with the ID of the machine that a request is for. Any other machine forwards the request.
pub const TARGET_HEADER: &str = "proa-machine";

/// The callers that may use a route.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Viewers and operators. The route changes nothing and returns no file or secret.
    Viewer,
    /// Operators. Each request is written to the audit log, except periodic messages between machines.
    Operator,
    /// The API of another daemon, which keeps its own audit log. Viewers may use `GET`.
    Delegated,
}

impl Access {
    /// Whether a caller with this role may send this method.
    pub fn allows(self, role: Role, method: &str) -> bool {
        role.may_ask(self == Self::Operator || (self == Self::Delegated && method != "GET"))
    }
}

/// The definition of a route.
#[derive(Clone, Copy, Debug)]
pub struct Definition {
    /// The route.
    pub route: Route,
    /// Its method, or `*` for any.
    pub method: &'static str,
    /// Its path. One that ends in `/` is a prefix.
    pub path: &'static str,
    /// Its callers.
    pub access: Access,
    /// Its name in the audit log.
    pub operation: &'static str,
}

macro_rules! routes {
    ($($name:ident $method:literal $path:literal $access:ident $operation:literal,)*) => {
        /// A route of the machine API.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Route { $(#[doc = concat!("`", $method, " ", $path, "`: ", $operation, ".")] $name,)* }

        /// All routes, in the order of [`Route`].
        pub const ROUTES: &[Definition] = &[$(Definition {
            route: Route::$name, method: $method, path: $path, access: Access::$access, operation: $operation,
        },)*];
    };
}

routes! {
    Ping          "GET"    "/v1/ping"             Viewer    "ping",
    Hello         "GET"    "/v1/hello"            Viewer    "identify machine",
    Status        "GET"    "/v1/status"           Viewer    "read status",
    Checks        "GET"    "/v1/checks"           Viewer    "run checks",
    Machines      "GET"    "/v1/machines"         Viewer    "list machines",
    Cluster       "GET"    "/v1/cluster"          Viewer    "read cluster",
    Audit         "GET"    "/v1/audit"            Viewer    "read audit log",
    Metrics       "GET"    "/metrics"             Viewer    "read metrics",
    DaemonMetrics "GET"    "/metrics/"            Viewer    "read metrics",
    Package       "GET"    "/packages/"           Viewer    "download package",
    Logs          "POST"   "/v1/logs"             Operator  "read logs",
    Exec          "POST"   "/v1/exec"             Operator  "exec",
    Task          "POST"   "/v1/tasks"            Operator  "run task",
    ReadFile      "GET"    "/v1/files/"           Operator  "read file",
    WriteFile     "PUT"    "/v1/files/"           Operator  "write file",
    Config        "GET"    "/v1/config"           Operator  "read configuration",
    PlanConfig    "POST"   "/v1/config/plan"      Operator  "validate configuration",
    ApplyConfig   "POST"   "/v1/config/apply"     Operator  "apply configuration",
    ConfirmConfig "POST"   "/v1/config/confirm/"  Operator  "confirm configuration",
    RevertConfig  "POST"   "/v1/config/revert/"   Operator  "revert configuration",
    Key           "POST"   "/v1/key"              Operator  "change cluster key",
    Locked        "GET"    "/v1/locked/"          Viewer    "check locked machine",
    Unlock        "POST"   "/v1/locked/"          Operator  "unlock machine",
    RecoveryKeys  "POST"   "/v1/recovery-keys/"   Operator  "read recovery key",
    CreateBackup  "POST"   "/v1/backups"          Operator  "create backup",
    ReadBackup    "GET"    "/v1/backups/"         Operator  "read backup",
    BackupStatus  "GET"    "/v1/backup-status"    Viewer    "read backup status",
    BackupTarget  "POST"   "/v1/backup-target"    Operator  "use backup target",
    ExportConfig  "GET"    "/v1/config/export"    Operator  "export configuration",
    StageSnapshot "PUT"    "/v1/snapshot"         Operator  "upload snapshot",
    Recover       "POST"   "/v1/recovery"         Operator  "recover store",
    ExportVolume  "GET"    "/v1/volumes/"         Operator  "export volume",
    ImportVolume  "PUT"    "/v1/volumes/"         Operator  "import volume",
    ArchiveVolume "POST"   "/v1/volumes/"         Operator  "archive volume",
    ReadMarkers   "GET"    "/v1/volume-markers/"  Operator  "export volume metadata",
    WriteMarkers  "PUT"    "/v1/volume-markers"   Operator  "import volume metadata",
    Disk          "GET"    "/v1/disk"             Viewer    "list volumes",
    OfferVolume   "POST"   "/v1/volume-passes/"   Operator  "send volume",
    VolumeMessage "POST"   "/v1/volume-jobs/"     Operator  "continue volume operation",
    UploadVolume  "PUT"    "/v1/volume-jobs/"     Operator  "upload volume",
    Trash         "GET"    "/v1/trash"            Viewer    "list trash",
    PurgeTrash    "DELETE" "/v1/trash/"           Operator  "purge trash",
    Images        "GET"    "/v1/images"           Viewer    "list images",
    ReuseBuild    "POST"   "/v1/images/sources/"  Operator  "look up build",
    Build         "POST"   "/v1/images/builds/"   Operator  "build image",
    LoadImage     "POST"   "/v1/images/uploads"   Operator  "load image",
    RemoveImage   "DELETE" "/v1/images/names/"    Operator  "remove image",
    Builder       "GET"    "/v1/images/builder"   Viewer    "check builder",
    FetchImage    "POST"   "/v1/images/fetches/"  Operator  "fetch image",
    KeepImage     "POST"   "/v1/images/copies/"   Operator  "keep image",
    ExportImage   "POST"   "/v1/images/exports/"  Operator  "export image",
    ReadBlob      "GET"    "/v1/images/blobs/"    Operator  "read image",
    WriteBlob     "PUT"    "/v1/images/blobs/"    Operator  "restore image",
    Alerts        "GET"    "/v1/alerts"           Viewer    "list alerts",
    TestAlert     "POST"   "/v1/alerts/test"      Operator  "test alerts",
    ShareAlerts   "POST"   "/v1/alerts/ledger"    Operator  "share alerts",
    RemoveMember  "DELETE" "/v1/members/"         Operator  "remove member",
    Forget        "DELETE" "/v1/machines/"        Operator  "remove machine",
    Wipe          "POST"   "/v1/wipe/"            Operator  "wipe machine",
    VerifyRelease "POST"   "/v1/releases/verify"  Operator  "verify release",
    SyncPackages  "POST"   "/v1/packages/sync"    Operator  "replicate packages",
    Fleet         "*"      "/fleet/"              Delegated "fleet request",
    Updates       "*"      "/api/v1/"             Delegated "update server request",
}

impl Route {
    /// Its definition.
    pub fn definition(self) -> &'static Definition {
        &ROUTES[self as usize]
    }
}

/// The route of a request, and the rest of the path after a prefix.
pub fn find<'a>(method: &str, path: &'a str) -> Option<(&'static Definition, &'a str)> {
    ROUTES.iter().filter(|it| it.method == "*" || it.method == method).find_map(|it| {
        let rest = path.strip_prefix(it.path)?;
        (rest.is_empty() || it.path.ends_with('/')).then_some((it, rest))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_route_hides_another_and_viewers_only_read() {
        for it in ROUTES {
            assert_eq!(find(it.method, it.path).map(|(found, _)| found.route), Some(it.route));
            assert!(it.method == "GET" || !it.access.allows(Role::Viewer, it.method), "{it:?}");
            assert!(!it.access.allows(Role::App, "GET") && !it.access.allows(Role::Program, "GET"));
        }
    }
}
