//! The message for a receiver, and the time of the next attempt.

use serde_json::{Value, json};

use super::{Event, Notification};

/// ntfy turns a message of more than 4,096 bytes into an attachment.
const MAX_MESSAGE_BYTES: usize = 3500;
const MAX_LINE_CHARACTERS: usize = 700;
/// The age from which a line has its time.
const LATE_S: u64 = 60;
/// The bounds of the wait after a failure.
const RETRY_S: [u64; 2] = [5, 20];
/// A receiver cannot delay alerts for longer than this.
const MAX_RETRY_AFTER_S: u64 = 3600;

/// The attempts to reach one receiver, by a monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct Backoff {
    wait_s: u64,
    next_s: u64,
}

impl Backoff {
    /// Whether a request may be sent.
    pub fn is_due(self, now_s: u64) -> bool {
        self.next_s <= now_s
    }

    /// Records a failure, with the delay in its `Retry-After` header.
    pub fn fail(&mut self, retry_after_s: Option<u64>, now_s: u64) {
        self.wait_s = (2 * self.wait_s).clamp(RETRY_S[0], RETRY_S[1]);
        self.next_s = now_s + retry_after_s.unwrap_or(0).clamp(self.wait_s, MAX_RETRY_AFTER_S);
    }
}

fn line(Notification { subject, notice, .. }: &Notification, now_unix_s: u64) -> String {
    let (cause, remedy) = (format!("{:.MAX_LINE_CHARACTERS$}", notice.cause), &notice.remedy);
    let text = match notice.event {
        Event::Firing => format!("{}: {cause}. To fix it: {remedy}", notice.severity.to_uppercase()),
        Event::Reminder => format!("REMINDER: {cause}. To fix it: {remedy}"),
        Event::Resolved if cause.contains(subject) && !cause.contains(", ") => format!("RESOLVED: {cause}"),
        Event::Resolved => {
            format!("RESOLVED for {}: {cause}", if subject.is_empty() { "the cluster" } else { subject })
        }
    };
    match notice.time_unix_s + LATE_S <= now_unix_s {
        true => format!("{} UTC {text}", proa_base::utc::utc(notice.time_unix_s)),
        false => text,
    }
}

/// The body of a request. Slack reads `text`, and ntfy reads `title` and `message` through a template.
pub fn payload(cluster: &str, all: &[Notification], now_unix_s: u64) -> Value {
    let (mut lines, mut message) = (Vec::from_iter(all.iter().map(|it| line(it, now_unix_s))), String::new());
    // One finding can have several subjects.
    lines.dedup();
    for (index, line) in lines.iter().map(|it| proa_base::text::printable(it)).enumerate() {
        if message.len() + line.len() > MAX_MESSAGE_BYTES {
            message += &format!("and {} more; run proactl alert history\n", lines.len() - index);
            break;
        }
        message += &format!("{line}\n");
    }
    let (begun, message) = (all.iter().filter(|it| it.firing).count(), message.trim_end());
    let counts = [(begun, "firing"), (all.len() - begun, "resolved")];
    let counts =
        Vec::from_iter(counts.iter().filter(|it| it.0 > 0).map(|(count, state)| format!("{count} {state}")));
    let title = format!("Proa cluster {cluster}: {}", counts.join(", "));
    // Otherwise Slack would turn <!channel> in a user's text into a mention.
    let text = format!("{title}\n{message}").replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    json!({"text": text, "title": title, "message": message, "cluster": cluster, "alerts": all})
}
