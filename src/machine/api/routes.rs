//! The routes that every client uses.

use std::collections::BTreeMap;

use proa_config::change::Change;
use proa_config::encryption::{Locked, Request as Unlock};

use crate::route::{Json, Stream};
use crate::status::{Hello, Status};
use crate::{inventory::Machine, task::Task, view::View};

crate::routes! {
    PING          "GET"  "/v1/ping"           Project   "ping"                  ()           => Json<()>,
    HELLO         "GET"  "/v1/hello"          Project   "identify machine"      ()           => Json<Hello>,
    STATUS        "GET"  "/v1/status"         Project   "read status"           ()           => Json<Status>,
    MACHINES      "GET"  "/v1/machines"       Project   "list machines"         ()           => Json<Vec<Machine>>,
    CLUSTER       "GET"  "/v1/cluster"        Project   "read cluster"          ()           => Json<View>,
    TASK          "POST" "/v1/tasks"          Operator  "run task"              Json<Task>   => Stream,
    EXPORT_CONFIG "GET"  "/v1/config/export"  Operator  "export configuration"  ()           => Json<Change>,
    LOCKED        "GET"  "/v1/locked/"        Viewer    "check locked machine"  ()           => Json<Locked>,
    UNLOCK        "POST" "/v1/locked/"        Operator  "unlock machine"        Json<Unlock> => Json<Locked>,
    RECOVERY_KEYS "POST" "/v1/recovery-keys/" Operator  "read recovery key"     ()           => Json<BTreeMap<String, String>>,
    FLEET         "*"    "/fleet/"            DelegatedProject "fleet request"         Stream       => Stream,
    UPDATES       "*"    "/api/v1/"           Delegated "update server request" Stream       => Stream,
}
