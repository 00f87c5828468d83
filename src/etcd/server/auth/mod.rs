//! Finding out who asks, and giving out tokens.
//!
//! What somebody may do is decided in the store (`proa_etcd_store::authorise`);
//! this module finds out who they are: by a token in the metadata field
//! `token` or `authorization`, else by the name in their TLS certificate.

mod app_quota;
pub(crate) mod audit;
mod connection;
mod jwt;
mod passwords;
mod pem;
mod reclaim;
mod stack_meter;
mod stack_quota;
mod tokens;

use std::sync::Arc;
use std::time::Duration;

use proa_etcd_api::command::{AuthChange, Command, Requester, TokenGrant};
use proa_etcd_api::{EtcdError, command::auth_change::Change, command::command::Op};
use proa_etcd_member::node::{Node, ReadView};
use proa_etcd_store::{AuthState, Bounds, Need, Reply, authorise};
use proa_transport::tls::server::ClientName;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request};

pub(crate) use app_quota::AppQuota;
pub(crate) use connection::{Connection, Restriction};
pub use jwt::{Jwt, JwtOptions};
use passwords::Passwords;
pub use passwords::TooLong;
pub(crate) use stack_quota::StackQuotas;
use tokens::Tokens;

/// How often a request is let in anew, or a password looked at again, because
/// users or permissions have changed meanwhile.
const TRIES: usize = 4;
/// The metadata fields of a token. Source: etcd's `TokenFieldNameGRPC` and
/// `TokenFieldNameSwagger`.
const TOKEN_FIELDS: [&str; 2] = ["token", "authorization"];

/// Settings of authentication.
#[derive(Clone, Debug)]
pub struct AuthConfig {
    /// `--bcrypt-cost`: each step doubles the work of trying one password.
    pub bcrypt_cost: u32,
    /// `--auth-token-ttl`: how long a token lives that nobody uses.
    pub token_ttl: Duration,
    /// `--auth-token`.
    pub tokens: TokenKind,
}

/// What `--auth-token` asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TokenKind {
    /// Random words that the members remember.
    Simple,
    /// Words that are signed.
    Jwt(JwtOptions),
}

/// A file of `--auth-token` that cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("--auth-token: {0}")]
pub struct BadTokenKey(String);

impl TokenKind {
    /// Reads the value of `--auth-token`.
    ///
    /// # Errors
    /// What would be right.
    pub fn parse(text: &str) -> Result<Self, String> {
        match text.split_once(',') {
            Some(("jwt", options)) => JwtOptions::parse(options).map(Self::Jwt),
            None if text == "jwt" => JwtOptions::parse("").map(Self::Jwt),
            None if text == "simple" => Ok(Self::Simple),
            Some(_) | None => Err("expected simple, or jwt,sign-method=METHOD,priv-key=FILE".to_owned()),
        }
    }

    /// Reads the keys.
    ///
    /// # Errors
    /// Which file cannot be used, and why.
    pub fn open(&self) -> Result<Option<Jwt>, BadTokenKey> {
        let Self::Jwt(options) = self else { return Ok(None) };
        let read = |name: &str, path: &Option<String>| match path {
            None => Ok(None),
            Some(path) => {
                let failed = |error| BadTokenKey(format!("{name}={path}: {error}"));
                std::fs::read(path).map(Some).map_err(failed)
            }
        };
        let public_key = read("pub-key", &options.public_key)?;
        let private_key = read("priv-key", &options.private_key)?;
        let jwt = Jwt::new(options.method, options.ttl, public_key.as_deref(), private_key.as_deref());
        jwt.map(Some).map_err(BadTokenKey)
    }
}

/// What a request says about who sent it.
#[derive(Clone, Debug, Default)]
pub struct Credentials {
    token: Option<String>,
    name: Option<ClientName>,
}

/// Marks a request that came as gRPC over the connection that it speaks for.
/// A gateway's request has none: the certificate is then the gateway's own.
///
/// Source: CVE-2018-16886.
#[derive(Clone, Debug)]
pub(crate) struct OwnConnection(pub ClientName);

impl Credentials {
    /// Reads them from a request.
    pub fn of<T>(request: &Request<T>) -> Self {
        Self::from_parts(request.metadata(), request.extensions())
    }

    fn from_parts(metadata: &MetadataMap, extensions: &Extensions) -> Self {
        let token = TOKEN_FIELDS.iter().find_map(|field| metadata.get(*field));
        let token = token.map(|value| String::from_utf8_lossy(value.as_bytes()).into_owned());
        let name = extensions.get::<OwnConnection>().map(|OwnConnection(name)| name.clone());
        Self { token, name }
    }
}

/// See the module.
#[derive(Clone)]
pub struct Auth {
    node: Node,
    tokens: Arc<Tokens>,
    /// Instead of `tokens`, when tokens are signed.
    jwt: Option<Arc<Jwt>>,
    passwords: Arc<Passwords>,
    /// The client of the connection that this serves.
    connection: Connection,
}

impl Auth {
    /// Knows the tokens of `node` from now on.
    pub fn start(node: &Node, config: &AuthConfig, jwt: Option<Jwt>) -> Arc<Self> {
        let tokens = Arc::new(Tokens::new(config.token_ttl));
        let known = Arc::clone(&tokens);
        node.set_token_sink(Box::new(move |granted| known.add(granted)));
        let (jwt, passwords) = (jwt.map(Arc::new), Arc::new(Passwords::new(config.bcrypt_cost)));
        Arc::new(Self { node: node.clone(), tokens, jwt, passwords, connection: Connection::default() })
    }

    /// The same for the requests of one connection.
    pub(crate) fn for_connection(&self, connection: Connection) -> Arc<Self> {
        Arc::new(Self { connection, ..self.clone() })
    }

    /// The client of the connection that this serves.
    pub(crate) fn connection(&self) -> &Connection {
        &self.connection
    }

    /// What the connection is held to, if anything.
    pub fn bounds(&self) -> Option<Arc<Bounds>> {
        self.connection.restriction.as_ref().and_then(|_| self.bounds_in(&self.node.view()))
    }

    fn bounds_in(&self, now: &ReadView) -> Option<Arc<Bounds>> {
        match self.connection.restriction.as_ref()? {
            Restriction::Fixed(bounds) => Some(Arc::clone(bounds)),
            Restriction::App(reservations, app) => reservations.bounds(app, now),
        }
    }

    /// Whether requests are asked for anything, as of the state of `now`.
    pub fn judges(&self, now: &ReadView) -> bool {
        self.bounds_in(now).is_some() || now.auth.is_enabled()
    }

    /// Who asks. Nobody in particular, while authentication is off.
    ///
    /// # Errors
    /// [`EtcdError::InvalidAuthToken`].
    pub async fn identify(&self, credentials: &Credentials) -> Result<Requester, EtcdError> {
        if !self.node.is_auth_enabled() {
            return Ok(Requester::default());
        }
        if let Some(token) = &credentials.token {
            let refused = |error: &EtcdError| {
                self.connection.actor("").refused(&("authenticate", Vec::new()), error.text());
            };
            return self.owner(token).await.inspect_err(refused);
        }
        let auth = &self.node.view().auth;
        let named = |ClientName(name): &ClientName| Requester {
            user: name.clone(),
            auth_revision: auth.revision(),
            ..Requester::default()
        };
        Ok(self
            .connection
            .implied_user(auth)
            .or_else(|| credentials.name.as_ref().map(named))
            .unwrap_or_default())
    }

    async fn owner(&self, token: &str) -> Result<Requester, EtcdError> {
        if let Some(jwt) = &self.jwt {
            let owner = jwt.owner(token, now_s()).ok_or(EtcdError::InvalidAuthToken)?;
            // Another member may have given it out at a revision that is still on its way here.
            if owner.auth_revision > self.node.auth_stamp().revision {
                self.node.linearizable().await?;
            }
            return self.still(owner);
        }
        if let Some(owner) = self.tokens.owner(token) {
            return self.still(owner);
        }
        // It may have been granted a moment ago through another member.
        self.node.linearizable().await?;
        self.tokens.owner(token).map_or(Err(EtcdError::InvalidAuthToken), |owner| self.still(owner))
    }

    fn still(&self, owner: Requester) -> Result<Requester, EtcdError> {
        renewed(&owner, &self.node.view().auth).ok_or(EtcdError::InvalidAuthToken)
    }

    /// Lets a request in that is about to work on the state of `now`.
    ///
    /// # Errors
    /// As [`authorise`].
    pub fn admit(&self, by: &Requester, needs: &[Need<'_>], now: &ReadView) -> Result<Requester, EtcdError> {
        let refused =
            |error: &EtcdError| self.connection.actor(&by.user).refused(&audit::needed(needs), error.text());
        self.check(by, needs, now).inspect_err(refused)
    }

    /// [`Auth::admit`] for a caller that logs refusals itself.
    pub(crate) fn check(
        &self,
        by: &Requester,
        needs: &[Need<'_>],
        now: &ReadView,
    ) -> Result<Requester, EtcdError> {
        // Who was identified a moment ago is so still, unless the password was
        // changed: no reason to send a client back for a new revision.
        let by = renewed(by, &now.auth).unwrap_or_else(|| by.clone());
        if let Some(bounds) = self.bounds_in(now) {
            bounds.check(needs, &now.view)?;
        }
        authorise(&now.auth, &by, needs, &now.view).map(|()| by)
    }

    /// Has `op` agreed on and applied if `by` may do it.
    ///
    /// # Errors
    /// As [`Auth::admit`] and [`Node::propose_for`].
    pub async fn propose(&self, by: &Requester, op: Op) -> Result<Reply, EtcdError> {
        let is_audited = match op {
            Op::Auth(_) | Op::Alarm(_) => self.connection.is_administration_audited(&by.user),
            _ => self.connection.is_audited(&by.user),
        };
        let is_unrestricted = self.connection.stack.is_none() && self.bounds().is_none();
        if !is_audited && is_unrestricted && !self.node.is_auth_enabled() {
            return self.node.propose(Command { op: Some(op) }).await;
        }
        // Boxed, to keep the future of the path above small.
        Box::pin(self.propose_checked(by, op, is_audited)).await
    }

    async fn propose_checked(&self, by: &Requester, op: Op, is_audited: bool) -> Result<Reply, EtcdError> {
        let actor = self.connection.actor(&by.user);
        let refused = |error: &EtcdError| actor.begin(audit::actions(&op, None)).refused(error.text());
        let admit = || self.check(by, &proa_etcd_store::auth::needs::command(&op), &self.node.view());
        let mut admitted = admit().inspect_err(refused)?;
        let reservation = self.connection.reserve(&op).await.inspect_err(refused)?;
        let mut pending = is_audited.then(|| actor.begin(audit::actions(&op, None)));
        let mut tries_left = TRIES;
        let answer = loop {
            tries_left -= 1;
            let by = self.connection.attribute(admitted);
            match self.node.propose_for(Some(by), Command { op: Some(op.clone()) }).await {
                // Users or permissions changed on the way: nothing was done,
                // and the state here is now the one that it was refused by.
                Err(EtcdError::AuthOldRevision) if tries_left > 0 => match admit() {
                    Ok(renewed) => admitted = renewed,
                    Err(error) => break Err(error),
                },
                answer => break answer,
            }
        };
        if let (Some(pending), Ok(reply @ Reply::Txn(_))) = (&mut pending, &answer) {
            pending.narrow(audit::actions(&op, Some(reply)));
        }
        if let Some(pending) = pending {
            pending.end(&answer);
        }
        reservation.end(&answer);
        answer
    }

    /// Performs an administrative request of the etcd user `login` that is no command of the log, and
    /// records it in the audit log. The caller has authorized it.
    pub(crate) async fn administer<T>(
        &self,
        login: &str,
        action: audit::Action,
        work: impl Future<Output = Result<T, EtcdError>>,
    ) -> Result<T, EtcdError> {
        if !self.connection.is_administration_audited(login) {
            return work.await;
        }
        let pending = self.connection.actor(login).begin(vec![action]);
        let result = work.await;
        pending.end(&result);
        result
    }

    /// Logs a user in: a token that every member knows.
    ///
    /// # Errors
    /// [`EtcdError::AuthNotEnabled`], [`EtcdError::AuthFailed`],
    /// [`EtcdError::TooManyRequests`], those of [`Node::propose_for`].
    pub async fn authenticate(&self, user: &str, password: &str) -> Result<String, EtcdError> {
        let token = self.grant_token(user, password).await;
        if let Err(error @ EtcdError::AuthFailed) = &token {
            self.connection.actor("").refused(&("authenticate", user.into()), error.text());
        }
        token
    }

    async fn grant_token(&self, user: &str, password: &str) -> Result<String, EtcdError> {
        self.node.linearizable().await?;
        let mut tries_left = TRIES;
        loop {
            let auth = Arc::clone(&self.node.view().auth);
            if !auth.is_enabled() {
                return Err(EtcdError::AuthNotEnabled);
            }
            let secret = auth.secret(user);
            let checked_revision = auth.revision();
            let hash = secret.and_then(|secret| secret.password_hash);
            if !self.passwords.is_right(password, hash).await? {
                return Err(EtcdError::AuthFailed);
            }
            if let Some(jwt) = &self.jwt {
                let (user, auth_revision) = (user.to_owned(), checked_revision);
                let owner = Requester { user, auth_revision, ..Requester::default() };
                // As etcd, a member without a private key cannot log anybody in.
                return jwt.sign(&owner, now_s()).ok_or(EtcdError::AuthFailed);
            }
            let (token, digest) = tokens::make();
            let grant = TokenGrant { user: user.to_owned(), digest, checked_revision };
            let change = AuthChange { change: Some(Change::TokenGrant(grant)) };
            tries_left -= 1;
            match self.node.propose_as_member(Command { op: Some(Op::Auth(change)) }).await {
                Ok(_) => return Ok(token),
                // The password was changed while it was looked at.
                Err(EtcdError::AuthOldRevision) if tries_left > 0 => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Whether `hash` is of this password; without a hash none is right.
    ///
    /// # Errors
    /// [`EtcdError::TooManyRequests`].
    pub async fn is_right(&self, password: &str, hash: Option<String>) -> Result<bool, EtcdError> {
        self.passwords.is_right(password, hash).await
    }

    /// What is kept of a password.
    ///
    /// # Errors
    /// [`TooLong`], or [`EtcdError::TooManyRequests`].
    pub async fn hash(&self, password: &str) -> Result<Result<String, TooLong>, EtcdError> {
        self.passwords.hash(password).await
    }
}

/// Seconds since 1970; a clock before that makes every signed token old.
fn now_s() -> u64 {
    let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH);
    now.map_or(u64::MAX, |now| now.as_secs())
}

/// The same user as of `auth`; `None` if what was proven proves nothing any more.
fn renewed(by: &Requester, auth: &AuthState) -> Option<Requester> {
    let is_known = !by.user.is_empty() && auth.accepts(&by.user, by.auth_revision);
    is_known.then(|| Requester { auth_revision: auth.revision(), ..by.clone() })
}
