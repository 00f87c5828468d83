//! The periodic check of a door's guests, in one task.
//!
//! A timer in each connection would wake thousands of idle ones every second.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{mpsc, oneshot};
use tokio::time::sleep;

use super::door::Guest;

const INTERVAL: Duration = Duration::from_secs(1);

/// A guest, and the channel whose end tells its connection to close.
type Entry = (Guest, oneshot::Sender<()>);

/// The way to the task, which runs only while there are guests.
#[derive(Debug, Default)]
pub(super) struct Sweeper(Mutex<Option<mpsc::UnboundedSender<Entry>>>);

impl Sweeper {
    /// Waits until the guest may no longer stay, or nothing checks that any more.
    pub async fn until_out(&self, guest: &Guest) {
        let (sender, out) = oneshot::channel();
        self.add((guest.clone(), sender));
        let _ = out.await;
    }

    fn add(&self, entry: Entry) {
        let mut task = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let refused = match &*task {
            Some(task) => task.send(entry).err().map(|it| it.0),
            None => Some(entry),
        };
        if let Some(entry) = refused {
            let (sender, arrivals) = mpsc::unbounded_channel();
            *task = Some(sender);
            tokio::spawn(sweep(vec![entry], arrivals));
        }
    }
}

async fn sweep(mut all: Vec<Entry>, mut arrivals: mpsc::UnboundedReceiver<Entry>) {
    while !all.is_empty() {
        sleep(proa_base::tick::until_next(INTERVAL)).await;
        all.extend(std::iter::from_fn(|| arrivals.try_recv().ok()));
        all.retain(|(guest, connection)| !connection.is_closed() && guest.may_stay());
        if all.is_empty() {
            // A guest can arrive until the channel is closed.
            arrivals.close();
            while let Some(entry) = arrivals.recv().await {
                all.push(entry);
            }
        }
    }
}
