//! TLS as omahad speaks it: by one certificate for machines and for omahactl, or, for that,
//! by the cluster's key.

use std::{io, path::PathBuf, sync::Arc};

use proa_net::{
    Socket,
    tls::{Door, Fresh, Guest, Stream, TlsError, VERSIONS, identity, provider},
};
use rustls::ServerConfig;
use tokio_rustls::TlsAcceptor;

/// Shakes hands with clients. The files are read anew when they change.
#[derive(Clone, Debug)]
pub enum ServerTls {
    /// With everybody.
    Open(Arc<Fresh<ServerConfig>>),
    /// With who belongs to the cluster.
    Closed(Door),
}

impl ServerTls {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// The file that cannot be used, and why.
    pub fn new(certificate: PathBuf, key: PathBuf) -> Result<Self, TlsError> {
        let paths = vec![certificate.clone(), key.clone()];
        let make = move || {
            let builder = ServerConfig::builder_with_provider(provider()).with_protocol_versions(VERSIONS);
            let builder = builder.map_err(TlsError::Library)?.with_no_client_auth();
            Ok(builder.with_cert_resolver(identity(&certificate, &key)?))
        };
        Fresh::new(paths, make).map(|config| Self::Open(Arc::new(config)))
    }

    /// Shakes hands on a connection that was accepted, and says who has come in by the cluster's key.
    ///
    /// # Errors
    /// What the client did wrong.
    pub async fn accept(&self, stream: Socket) -> io::Result<(Stream<Socket>, Option<Guest>)> {
        match self {
            Self::Open(config) => {
                let stream = TlsAcceptor::from(config.get()).accept(stream).await?;
                Ok((Stream::Tls(Box::new(stream.into())), None))
            }
            Self::Closed(door) => door.accept(stream).await.map(|(stream, guest)| (stream, Some(guest))),
        }
    }
}
