//! Several ways to one end, of which any may be silent.

use std::future::Future;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

/// Longer than any of them takes.
const FOR_EVER: Duration = Duration::from_secs(3600);

/// What the first of `ways` comes to that succeeds. Each begins when the one before it has
/// failed, or has been silent for `pause`; all that have begun go on.
///
/// # Errors
/// The last failure, when all have failed.
///
/// # Panics
/// If there is no way at all.
pub(crate) async fn first<T, E, F>(ways: impl IntoIterator<Item = F>, pause: Duration) -> Result<T, E>
where
    T: Send + 'static,
    E: Send + 'static,
    F: Future<Output = Result<T, E>> + Send + 'static,
{
    let mut waiting = ways.into_iter().peekable();
    // What is dropped with this set is given up.
    let mut trying = JoinSet::new();
    let mut last = None;
    loop {
        if let Some(way) = waiting.next() {
            trying.spawn(way);
        }
        let patience = if waiting.peek().is_none() { FOR_EVER } else { pause };
        match timeout(patience, trying.join_next()).await {
            Ok(Some(ended)) => match ended.expect("no way panics or is cancelled") {
                Ok(end) => return Ok(end),
                Err(error) => last = Some(error),
            },
            Ok(None) => return Err(last.expect("there is a way")),
            Err(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_way_that_is_silent_or_fails_keeps_nobody_from_the_next() {
        #[rustfmt::skip]
        let rows = [
            ("a",                   Ok("a")),
            ("silent b",            Ok("b")),
            ("silent silent c",     Ok("c")),
            ("bad b silent",        Ok("b")),
            ("silent bad c",        Ok("c")),
            ("bad",                 Err("bad")),
            ("bad bad2",            Err("bad2")),
        ];
        for (ways, want) in rows {
            let way = |way: &'static str| async move {
                match way {
                    "silent" => std::future::pending().await,
                    way if way.starts_with("bad") => Err(way),
                    way => Ok(way),
                }
            };
            let end = first(ways.split(' ').map(way), Duration::from_millis(1)).await;
            assert_eq!(end, want, "{ways}");
        }
    }
}
