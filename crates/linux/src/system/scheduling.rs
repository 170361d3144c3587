//! The scheduling policy of the calling thread (sched(7)).

use std::io;

/// Returns whether the thread has the ordinary policy, and not one that an operator has chosen.
pub fn is_ordinary() -> bool {
    // SAFETY: the call takes only an integer. It is made directly, because musl does not pass it on.
    unsafe {
        libc::syscall(libc::SYS_sched_getscheduler, 0) == libc::c_long::from(libc::SCHED_OTHER)
    }
}

/// Chooses between the ordinary policy and `SCHED_BATCH`, with which the thread keeps its weight but preempts no other when it wakes.
pub fn set_batch(is_batch: bool) -> io::Result<()> {
    let policy = if is_batch {
        libc::SCHED_BATCH
    } else {
        libc::SCHED_OTHER
    };
    // The kernel's `sched_param` is only this priority.
    let priority: libc::c_int = 0;
    // SAFETY: the kernel reads one int, which outlives the call.
    match unsafe { libc::syscall(libc::SYS_sched_setscheduler, 0, policy, &raw const priority) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
