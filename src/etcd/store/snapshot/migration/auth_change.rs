//! Replay of changes to users and roles. Source: etcd's `authStore`.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use proa_etcd_api::authpb::{Permission, Role};
use proa_etcd_api::command::{AuthChange, Command, auth_change::Change, command::Op};
use prost::Message;

use super::replay::HashPassword;
use super::request::Operation;
use super::{MigrationError, Release};
use crate::auth::AuthState;
use crate::auth::needs::KeyRange;
use crate::keys;
use crate::machine::Machine;
use crate::view::{Overlay, View, Writes};

/// The context in which one authorized change is applied.
pub(super) struct AuthReplay<'a> {
    pub machine: &'a mut Machine,
    pub view: &'a dyn View,
    pub writes: &'a mut Writes,
    pub hash: &'a HashPassword<'a>,
    pub release: Release,
    /// Raft index of the entry.
    pub index: u64,
}

impl AuthReplay<'_> {
    /// A change that fails in etcd fails here too, and changes nothing.
    pub fn apply(mut self, operation: Operation) -> Result<(), MigrationError> {
        let change = match operation {
            Operation::AuthEnable(request) => Change::Enable(request),
            Operation::AuthDisable(request) => Change::Disable(request),
            Operation::UserAdd(mut request) => {
                if !request.options.is_some_and(|options| options.no_password) {
                    let Some(hash) = self.hash(&request.password, &request.hashed_password)? else {
                        return Ok(());
                    };
                    request.hashed_password = hash;
                }
                Change::UserAdd(request)
            }
            Operation::UserChangePassword(mut request) => {
                let Some(hash) = self.hash(&request.password, &request.hashed_password)? else {
                    return Ok(());
                };
                request.hashed_password = hash;
                Change::UserChangePassword(request)
            }
            Operation::UserDelete(request) => Change::UserDelete(request),
            Operation::UserGrantRole(request) => Change::UserGrantRole(request),
            Operation::UserRevokeRole(request) => Change::UserRevokeRole(request),
            Operation::RoleAdd(request) => Change::RoleAdd(request),
            Operation::RoleDelete(request) => Change::RoleDelete(request),
            Operation::RoleGrantPermission(request) => {
                let Some((granted, mut role)) = request.perm.clone().zip(self.role(&request.name)) else {
                    return Ok(());
                };
                if !KeyRange::new(&granted.key, &granted.range_end).is_sound() {
                    return Err(self.ambiguous("a permission grant with an invalid key range"));
                }
                grant(&mut role.key_permission, granted);
                return self.change_role(Change::RoleGrantPermission(request), &role);
            }
            Operation::RoleRevokePermission(request) => {
                let Some(mut role) = self.role(&request.role) else { return Ok(()) };
                role.key_permission
                    .retain(|known| (&known.key, &known.range_end) != (&request.key, &request.range_end));
                return self.change_role(Change::RoleRevokePermission(request), &role);
            }
            _ => return Err(self.ambiguous("a request that Proa cannot replay")),
        };
        self.change(change);
        Ok(())
    }

    fn ambiguous(&self, request: &'static str) -> MigrationError {
        MigrationError::Ambiguous { index: self.index, request }
    }

    fn change(&mut self, change: Change) {
        let command = Command { op: Some(Op::Auth(AuthChange { change: Some(change) })) };
        self.machine.apply(self.view, self.writes, &command);
    }

    fn role(&self, name: &str) -> Option<Role> {
        let stored = Overlay { base: self.view, writes: self.writes }
            .get(&[keys::AUTH_ROLE, name.as_bytes()].concat());
        Role::decode(&stored?[..]).ok()
    }

    /// Applies `change` for the auth revision, then stores etcd's version of the permission list.
    fn change_role(mut self, change: Change, role: &Role) -> Result<(), MigrationError> {
        self.change(change);
        self.writes.put([keys::AUTH_ROLE, &role.name].concat(), role.encode_to_vec());
        self.machine.auth = Arc::new(AuthState::load(&Overlay { base: self.view, writes: self.writes })?);
        Ok(())
    }

    /// The hash to store, or `None` if etcd rejects the request. 3.4 logs the password itself,
    /// later releases its hash in Base64.
    fn hash(&self, password: &str, hashed: &str) -> Result<Option<String>, MigrationError> {
        if password.is_empty() && (!hashed.is_empty() || self.release > Release::V3_4) {
            return Ok(STANDARD.decode(hashed).ok().map(|hash| String::from_utf8_lossy(&hash).into_owned()));
        }
        if !hashed.is_empty() && self.release > Release::V3_4 {
            return self.hash("", hashed);
        }
        let hash = (self.hash)(password).ok_or_else(|| self.ambiguous("a password of more than 72 bytes"))?;
        Ok(Some(hash))
    }
}

/// etcd sorts permissions by key only and replaces only the first with that key, so its list can
/// hold one range twice, with different types.
fn grant(permissions: &mut Vec<Permission>, granted: Permission) {
    let first = permissions.iter_mut().find(|known| known.key == granted.key);
    match first.filter(|known| known.range_end == granted.range_end) {
        Some(known) => known.perm_type = granted.perm_type,
        None => {
            permissions.push(granted);
            permissions.sort_by(|left, right| left.key.cmp(&right.key));
        }
    }
}
