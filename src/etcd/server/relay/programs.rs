//! The client certificates with which a machine relays the plaintext connections of its programs and containers.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use proa_transport::Socket;
use proa_transport::tls::{ClientTls, Pass, TlsError};

/// A certificate for each stack, by which the member knows whose reservations apply, and one for all other clients.
#[derive(Clone)]
pub struct Programs {
    pass: Pass,
    others: ClientTls,
    stacks: Arc<Mutex<BTreeMap<String, ClientTls>>>,
}

impl Programs {
    /// Reads the cluster key of a [`Pass::Programs`].
    ///
    /// # Errors
    /// If the key cannot be read.
    pub fn new(pass: Pass) -> Result<Self, TlsError> {
        Ok(Self { others: ClientTls::new(pass.clone().into())?, pass, stacks: Arc::default() })
    }

    /// The credentials for a local client.
    pub(super) fn for_client(&self, client: &Socket) -> io::Result<ClientTls> {
        let stack = client.container().and_then(proa_base::machine::stack_at);
        let (Some(stack), Pass::Programs(file, address, _)) = (stack, &self.pass) else {
            return Ok(self.others.clone());
        };
        let mut stacks = self.stacks.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = stacks.get(&stack) {
            return Ok(known.clone());
        }
        let pass = Pass::Programs(file.clone(), address.clone(), Some(stack.clone()));
        Ok(stacks.entry(stack).or_insert(ClientTls::new(pass.into()).map_err(io::Error::other)?).clone())
    }
}
