//! The garbage collection of encrypted values.

use std::{collections::BTreeSet, sync::Arc};

use proa_fleet_model::txn::Txn;
use proa_fleet_registry::{config::Config, secrets::Vault, store::Store};
use proa_test_support::fleet;

#[tokio::test]
async fn a_ciphertext_is_deleted_only_if_one_collector_has_seen_it_twice_without_an_envelope() {
    let directory = tempfile::tempdir().unwrap();
    let etcd = fleet::Store::start(directory.path());
    let flags = [format!("--etcd-servers={}", etcd.url()), format!("--machine-id={}", "1".repeat(32))];
    let config = Config::load(&flags).unwrap();
    let store = Store::of(&config).unwrap();
    let vault = Vault::new(store.clone(), Arc::new(config));
    let connected = async {
        while store.revision().await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(50)).await;
        }
    };
    tokio::time::timeout(fleet::PATIENCE, connected).await.unwrap();
    let commit =
        async |envelope| store.commit(&Txn { guards: Vec::new(), ops: vec![envelope] }).await.unwrap();
    let stored = async || store.under("/proa/secrets").keys("/proa/fleet/values/").await.unwrap().len();

    let (mut first, mut second) = (BTreeSet::new(), BTreeSet::new());
    vault.seal(b"abandoned").await.unwrap();
    let (slow, slow_envelope) = vault.seal(b"slow").await.unwrap();
    vault.sweep(&mut first).await.unwrap();
    vault.sweep(&mut second).await.unwrap();
    assert_eq!(stored().await, 2);

    commit(slow_envelope).await;
    let (new, new_envelope) = vault.seal(b"new").await.unwrap();
    vault.sweep(&mut first).await.unwrap();
    vault.sweep(&mut second).await.unwrap();
    commit(new_envelope).await;
    assert_eq!(stored().await, 2);
    assert_eq!(vault.open(&slow).await.unwrap(), b"slow");
    assert_eq!(vault.open(&new).await.unwrap(), b"new");
}
