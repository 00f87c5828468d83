//! Removal of a machine from the cluster.

use proa_admin_model::data_disk::DataMount;
use proa_base::{ids::MachineId, utc::now_unix_s};
use proa_boot::{config_trial::write_file, wipe};
use proa_etcd_api::etcdserverpb::{DeleteRangeRequest, MemberListRequest, MemberRemoveRequest, RangeRequest};
use proa_etcd_client::{Client, prefix_range, txn};
use proa_fleet_model::txn::{Op, Txn};
use proa_fleet_model::{registry::Key, service::records::CatalogKey};
use proa_key::{OUT_PREFIX, RETIRED_MACHINE};
use proa_machine_api::{About, Code, Error, Result, inventory::PREFIX, status::NEEDS_REBOOT};
use proa_machine_host::system::{blocking, machine_id, output, reboot};
use proa_network_model::records;

use crate::{config::private_file, daemon::Daemon, status};

/// Removes a member, if it still exists.
pub async fn remove_member(daemon: &Daemon, id: &str) -> Result {
    let (client, id) = (daemon.client()?, u64::from_str_radix(id, 16).about("invalid member ID")?);
    if client
        .member_list(MemberListRequest { linearizable: true })
        .await?
        .members
        .iter()
        .any(|member| member.id == id)
    {
        client.member_remove(MemberRemoveRequest { id }).await?;
    }
    Ok(())
}

fn revocation_key(id: MachineId) -> String {
    format!("{OUT_PREFIX}{RETIRED_MACHINE}{id}")
}

/// Lets a retired machine connect again.
pub async fn readmit(daemon: &Daemon, id: &str) -> Result {
    let key = revocation_key(id.parse().about("invalid machine ID")?);
    daemon.client()?.commit(Vec::new(), vec![txn::delete(key)]).await?;
    Ok(())
}

/// The ID of a machine that has left fleet. Its registration stays until its lease expires, because the lease is
/// what keeps a partitioned machine's units from running twice.
async fn departed(daemon: &Daemon, id: &str) -> Result<MachineId> {
    let id = id.parse().about("invalid machine ID")?;
    if daemon.fleet()?.registry.get(&Key::Machine(id)).await?.is_some() {
        return Err(Error::new(Code::Conflict, "the machine is still registered with fleet; power it off"));
    }
    Ok(id)
}

/// Refuses a machine's connections from now on.
pub async fn refuse(daemon: &Daemon, id: &str) -> Result {
    let key = revocation_key(departed(daemon, id).await?);
    daemon.client()?.commit(Vec::new(), vec![txn::put(key, now_unix_s().to_string(), 0)]).await?;
    Ok(())
}

/// Deletes a machine's records. Unless it is refused too, it registers again when it returns.
pub async fn forget(daemon: &Daemon, id: &str) -> Result {
    let (id, registry) = (departed(daemon, id).await?, &daemon.fleet()?.registry);
    let ops = [Key::Cordon(id), Key::Metadata(id), CatalogKey::Disk(id).into()]
        .map(|key| Op::Delete { key: key.to_string() })
        .into();
    leave_network(&daemon.client()?, &id.to_string()).await?;
    registry.commit(&Txn { guards: Vec::new(), ops }).await?;
    daemon
        .client()?
        .delete_range(DeleteRangeRequest { key: format!("{PREFIX}{id}").into(), ..Default::default() })
        .await?;
    Ok(())
}

/// Removes a machine's tunnels and replicas from the service network at once, instead of when they expire.
async fn leave_network(client: &Client, id: &str) -> Result {
    let (key, range_end) = prefix_range(format!("{}endpoints/{id}/", records::PREFIX).as_bytes());
    client.delete_range(DeleteRangeRequest { key, range_end, ..Default::default() }).await?;
    let (key, range_end) = prefix_range(format!("{}subnets/", records::PREFIX).as_bytes());
    for subnet in client.range(RangeRequest { key, range_end, ..Default::default() }).await?.kvs {
        if serde_json::from_slice::<records::Machine>(&subnet.value).is_ok_and(|owner| owner.id == id) {
            client.delete_range(DeleteRangeRequest { key: subnet.key, ..Default::default() }).await?;
        }
    }
    Ok(())
}

/// The file systems that are not on the system disk.
pub async fn data_disks() -> Result<Vec<DataMount>> {
    blocking(|| Ok(proa_boot::data_disks::list())).await
}

/// Reboots into `/init`, which erases the disks. `path` has the machine's ID, and then the UUID of each data disk.
pub async fn wipe(daemon: &Daemon, path: &str) -> Result {
    let mut parts = path.split('/');
    if parts.next() != Some(&*machine_id()) {
        return Err(Error::new(Code::Invalid, "the path must have this machine's ID"));
    }
    let (uuids, present) = (Vec::from_iter(parts), data_disks().await?);
    if let Some(uuid) =
        uuids.iter().find(|uuid| present.iter().flat_map(|it| &it.uuids).all(|it| it != *uuid))
    {
        return Err(Error::new(Code::Conflict, format!("this machine has no data disk {uuid:?}")));
    }
    let _changing = daemon.changing.lock().await;
    let request = private_file(wipe::request(&uuids).about("cannot find the boot disk")?);
    // The release that erases the disk must be one that is known to boot.
    if status::update(daemon).await.state == NEEDS_REBOOT {
        output(&["update_engine_client", "-reset_status"]).await?;
    }
    blocking(move || Ok(write_file("/".as_ref(), wipe::REQUEST_FILE, Some(&request))?)).await?;
    reboot().await
}
