//! How soon the member's threads get a processor.
//!
//! A write goes through three threads. While few clients write, each thread must run as soon as it is
//! woken. While many do, it would find one or two requests, and take the processor from those who read the
//! next ones: a change of threads costs more than a request. So then the threads wait until whoever runs
//! is done, or has had some milliseconds, and find many.
//!
//! No thread has a real-time policy: it could spin on a channel whose sender it has preempted.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Proposals in an entry from which on many clients write. More gather once the threads wait.
const MANY: u64 = 2;
/// With fewer entries in a tick nobody is in a hurry.
const FEW_ENTRIES: u64 = 10;
/// Less than half of the kernel's default on any number of CPUs.
const SHORT_SLICE_NS: u64 = 300_000;

/// Seen by all threads of a member.
#[derive(Default)]
pub(super) struct Pace {
    /// Entries and proposals that were applied since the last look.
    entries: AtomicU64,
    proposals: AtomicU64,
    gathers: AtomicBool,
}

impl Pace {
    /// So much was applied.
    pub(super) fn count(&self, entries: u64, proposals: u64) {
        self.entries.fetch_add(entries, Ordering::Relaxed);
        self.proposals.fetch_add(proposals, Ordering::Relaxed);
    }

    /// Whether many clients write.
    pub(super) fn gathers(&self) -> bool {
        self.gathers.load(Ordering::Relaxed)
    }

    /// Decides for the next tick.
    pub(super) fn look(&self) {
        let (entries, proposals) =
            (self.entries.swap(0, Ordering::Relaxed), self.proposals.swap(0, Ordering::Relaxed));
        self.gathers.store(entries >= FEW_ENTRIES && proposals >= MANY * entries, Ordering::Relaxed);
    }
}

/// What the calling thread has asked the kernel for.
pub(super) struct Turn {
    /// Whether it requests a short time slice. Since Linux 6.12, it then preempts a busy program when it wakes up,
    /// instead of waiting for up to a tick (4 ms) after a sync that took 0.1 ms.
    ///
    /// It must not have a real-time policy. Channels, RocksDB and the allocator spin while another thread is in a
    /// critical section. A real-time thread that has preempted that one would spin until it is throttled, for 1 s.
    is_urgent: bool,
    gathers: Option<bool>,
}

impl Turn {
    pub(super) fn new(is_urgent: bool) -> Self {
        Self { is_urgent, gathers: None }
    }

    /// Follows the pace; a system call only if that has changed.
    pub(super) fn follow(&mut self, pace: &Pace) {
        let gathers = pace.gathers();
        if self.gathers.replace(gathers) == Some(gathers) {
            return;
        }
        match (gathers, self.is_urgent) {
            (true, _) => set_policy(libc::SCHED_BATCH, 0),
            (false, true) => set_policy(libc::SCHED_OTHER, SHORT_SLICE_NS),
            (false, false) => set_policy(libc::SCHED_OTHER, 0),
        }
    }
}

/// Sets the calling thread's policy and time slice, where 0 is the default. A failure costs only speed.
fn set_policy(policy: libc::c_int, slice_ns: u64) {
    // SAFETY: the attributes are plain data and outlive the call, which affects only this thread.
    unsafe {
        let attributes = libc::sched_attr {
            size: size_of::<libc::sched_attr>() as u32,
            sched_policy: policy as u32,
            sched_flags: libc::SCHED_FLAG_RESET_ON_FORK as u64,
            sched_nice: libc::getpriority(libc::PRIO_PROCESS, 0),
            sched_runtime: slice_ns,
            ..std::mem::zeroed()
        };
        libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The policy of the calling thread.
    fn policy() -> libc::c_int {
        // SAFETY: the call takes a number only.
        unsafe { libc::sched_getscheduler(0) & !libc::SCHED_RESET_ON_FORK }
    }

    #[test]
    fn threads_gather_only_while_many_clients_write_and_are_never_real_time() {
        let pace = Pace::default();
        let mut turns = [false, true].map(Turn::new);
        #[rustfmt::skip]
        let ticks = [
            ("nothing",           0,   0,    libc::SCHED_OTHER),
            ("one client",        200, 200,  libc::SCHED_OTHER),
            ("many clients",      200, 1000, libc::SCHED_BATCH),
            ("a burst",           1,   50,   libc::SCHED_OTHER),
            ("many once more",    50,  1000, libc::SCHED_BATCH),
            ("silence",           0,   0,    libc::SCHED_OTHER),
        ];
        for (name, entries, proposals, want) in ticks {
            pace.count(entries, proposals);
            pace.look();
            for turn in &mut turns {
                turn.follow(&pace);
                assert_eq!(policy(), want, "{name}");
            }
        }
    }
}
