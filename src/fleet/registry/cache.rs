//! A slot for one large value, which is freed when nobody has used it for a while.

use std::{
    sync::{Arc, PoisonError},
    time::Duration,
};

use tokio::{
    sync::{Mutex, OwnedMutexGuard},
    task::AbortHandle,
    time::sleep,
};

/// Longer than the pause between two pages of a list, or two polls of the dashboard.
const IDLE_TIMEOUT: Duration = Duration::from_secs(15);

/// An initially empty slot.
pub struct Cache<T> {
    value: Arc<Mutex<Option<T>>>,
    expiry: std::sync::Mutex<Option<AbortHandle>>,
}

impl<T> Default for Cache<T> {
    fn default() -> Self {
        Self { value: Arc::default(), expiry: std::sync::Mutex::default() }
    }
}

impl<T: Send + 'static> Cache<T> {
    /// Waits for exclusive access, and postpones the expiry.
    pub async fn lock(&self) -> OwnedMutexGuard<Option<T>> {
        let guard = Arc::clone(&self.value).lock_owned().await;
        let value = Arc::clone(&self.value);
        let expiry = tokio::spawn(async move {
            sleep(IDLE_TIMEOUT).await;
            value.lock().await.take();
        });
        let earlier =
            self.expiry.lock().unwrap_or_else(PoisonError::into_inner).replace(expiry.abort_handle());
        earlier.inspect(AbortHandle::abort);
        guard
    }
}
