//! The update server without listeners, for a daemon that authenticates callers and replicates packages itself.

use std::net::SocketAddr;
use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use proa_key::Role;
use proa_transport::http::Body;
use proa_update_model::omaha::PROA_APP;
use serde_json::Value;

use crate::callers::{Caller, Callers};
use crate::release::{Package, Stored};
use crate::serve::{machine, now_unix_s};
use crate::{Failed, api::Api, config::Config, omaha::Omaha, packages::Packages, store::Store};

/// An update server that offers every package as its own.
#[derive(Clone)]
pub struct Embedded {
    pub(crate) api: Api,
    omaha: Omaha,
}

impl Embedded {
    /// Opens the package directory.
    ///
    /// # Errors
    /// The directory or the store's settings cannot be used.
    pub fn new(config: Config) -> Result<Self, Failed> {
        let (store, path) = (Store::new(&config)?, config.packages.clone());
        let packages = Packages::open(&path).map_err(|source| Failed::Packages { path, source })?;
        let config = Config { is_replicated: true, identity: None, public_url: None, ..config };
        let omaha = Omaha::new(store.clone(), packages.clone(), Arc::new(config))?;
        Ok(Self { api: Api { store, packages, callers: Callers::default() }, omaha })
    }

    /// Responds to an update check or a download.
    pub async fn serve_machine(&self, request: Request<Incoming>, peer: SocketAddr) -> Response<Body> {
        machine(self.omaha.clone(), request, peer).await
    }

    /// Responds to `omahactl`, run by an authenticated user.
    pub async fn serve_user(
        &self,
        mut request: Request<Incoming>,
        peer: SocketAddr,
        name: String,
        role: Role,
    ) -> Response<Body> {
        request.extensions_mut().insert(Arc::new(Caller { name, role: Some(role) }));
        self.api.clone().answer(request, peer, now_unix_s()).await
    }

    /// Proa's update groups, as `omahactl group list --json` prints them.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn groups(&self) -> Result<Value, String> {
        self.api.groups(PROA_APP, now_unix_s()).await.map_err(|refused| refused.text)
    }

    /// The packages of all releases that have no external URL.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn packages(&self) -> Result<Vec<Package>, String> {
        let mut all = Vec::new();
        let listed = self.api.store.each("releases/", |record| {
            all.extend(record.parse::<Stored>()?.packages.into_iter().filter(|it| it.codebases.is_empty()));
            Ok(())
        });
        listed.await.map(|()| all).map_err(|refused| refused.text)
    }

    /// The SHA-256 of the local package with this name.
    pub fn digest(&self, name: &str) -> Option<String> {
        self.api.packages.sha256(name)
    }

    /// Verifies and stores a package.
    ///
    /// # Errors
    /// It does not match, or cannot be written.
    pub async fn receive<B>(
        &self,
        name: &str,
        sha256: &str,
        size_bytes: u64,
        mut body: B,
    ) -> Result<(), String>
    where
        B: hyper::body::Body<Data = bytes::Bytes> + Unpin,
    {
        self.api
            .packages
            .take(name, sha256, size_bytes, &mut body)
            .await
            .map(drop)
            .map_err(|refused| refused.text)
    }

    /// Deletes a local package.
    pub fn remove(&self, name: &str) {
        self.digest(name).inspect(|sha256| self.api.packages.remove(name, sha256));
    }
}
