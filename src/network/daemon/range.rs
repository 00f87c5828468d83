//! Finds the cluster's address range for a machine without `network.range`.

use std::time::Duration;

use proa_base::notify;
use proa_etcd_api::etcdserverpb::RangeRequest;
use proa_etcd_client::{Client, prefix_range};
use proa_network_client::Error;
use proa_network_model::range::{DEFAULT, Range};
use proa_network_model::records::{Machine, PREFIX};
use tokio::time::{sleep, timeout};

use crate::{config::Config, daemon::report, offline, store};

/// The longest that an unavailable store delays a machine that has saved the range.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for one attempt of any other machine. It is well below the watchdog's timeout.
const FIRST_READ_TIMEOUT: Duration = Duration::from_secs(15);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for the store, unless the records from before the reboot name the range.
pub async fn discover(config: &Config) -> Result<Range, Error> {
    let (client, id) = (store::connect(config)?, config.fleet.machine_id.to_string());
    let saved = Range::in_use(&id, &offline::machines());
    let limit = if saved.is_some() { READ_TIMEOUT } else { FIRST_READ_TIMEOUT };
    let mut reported = None;
    loop {
        notify::watchdog_ping();
        config.check_current()?;
        let result = timeout(limit, read(&client, &id)).await.unwrap_or_else(|_| Err("timed out".to_owned()));
        match (result, saved) {
            (Ok(range), _) | (Err(_), Some(range)) => return Ok(range),
            (Err(error), None) => {
                report(
                    &mut reported,
                    Some(format!("cannot read the cluster's range from the store: {error}")),
                );
            }
        }
        sleep(RETRY_INTERVAL).await;
    }
}

/// The records of 4,080 machines take about a megabyte.
async fn read(client: &Client, id: &str) -> Result<Range, String> {
    let (key, range_end) = prefix_range(format!("{PREFIX}subnets/").as_bytes());
    let request = RangeRequest { key, range_end, ..Default::default() };
    let records = client.range(request).await.map_err(|error| error.to_string())?.kvs;
    let machines =
        Vec::from_iter(records.iter().filter_map(|it| serde_json::from_slice::<Machine>(&it.value).ok()));
    Ok(Range::in_use(id, &machines).unwrap_or(DEFAULT))
}
