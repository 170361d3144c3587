//! The wait program: the system calls around the logic in `src/`. It uses the static C library instead of the standard
//! library, so it is small and the same code works on every architecture. It allocates nothing.

#![no_std]
#![no_main]

#[path = "../src/routes.rs"]
mod routes;
#[path = "../src/search.rs"]
mod search;
#[path = "../src/timeout.rs"]
mod timeout;

use core::ffi::{CStr, c_char, c_int, c_long, c_short, c_uint, c_ulong, c_void};

use search::PATH_BYTES_MAX;
use timeout::{Interface, Step, Timeout};

/// The interface that is waited for.
const INTERFACE: &[u8] = b"ethwe";
/// The last letter selects what to wait for. It is patched when the program is copied.
static WAITS_FOR: [u8; 17] = *b"weft waits for: r";

/// The exit status of any failure without one of its own.
const FAILED: c_int = 1;
/// Docker's exit statuses for a command that may not be executed, and for one that does not exist.
const NOT_EXECUTABLE: c_int = 126;
const NOT_FOUND: c_int = 127;
/// Exit status when we are told to end.
const TOLD_TO_END: c_int = 2;
/// The longest time between two checks, in milliseconds. Without netlink notifications, this polling is all there is.
const LOOK_MS: c_int = 250;
const STDERR: c_int = 2;

// From the kernel's headers; the same for all processors we know of.
const AF_INET: c_int = 2;
const AF_NETLINK: c_int = 16;
const SOCK_RAW: c_int = 3;
/// Datagrams, or streams on some processors: either can be asked about interfaces.
const SOCK_ANY: c_int = 2;
const NETLINK_ROUTE: c_int = 0;
/// The netlink groups for changes of links and of IPv4 routes.
const GROUPS: u32 = 0x1 | 0x40;
const SIOCGIFFLAGS: c_ulong = 0x8913;
const IFF_UP: c_short = 1;
const POLLIN: c_short = 1;
const MSG_DONTWAIT: c_int = 0x40;
const CLOCK_MONOTONIC: c_int = 1;
const SIGINT: c_int = 2;
const SIGTERM: c_int = 15;
const SIG_IGN: usize = 1;
const ENOENT: c_int = 2;
const E2BIG: c_int = 7;
const ENOEXEC: c_int = 8;
const EACCES: c_int = 13;
const ENOTDIR: c_int = 20;

#[repr(C)]
struct NetlinkAddress {
    family: u16,
    padding: u16,
    port: u32,
    groups: u32,
}

#[repr(C)]
struct InterfaceRequest {
    name: [u8; 16],
    flags: c_short,
    /// The kernel writes no more than this for any request.
    rest: [u8; 22],
}

#[repr(C)]
struct Poll {
    descriptor: c_int,
    events: c_short,
    returned: c_short,
}

#[repr(C)]
struct Time {
    seconds: c_long,
    nanoseconds: c_long,
}

// SAFETY: these are the C library's, as its headers declare them.
unsafe extern "C" {
    fn socket(family: c_int, kind: c_int, protocol: c_int) -> c_int;
    fn bind(descriptor: c_int, address: *const NetlinkAddress, length: c_uint) -> c_int;
    fn recv(descriptor: c_int, buffer: *mut c_void, length: usize, flags: c_int) -> isize;
    fn ioctl(descriptor: c_int, request: c_ulong, ...) -> c_int;
    fn poll(polls: *mut Poll, count: c_ulong, timeout_ms: c_int) -> c_int;
    fn open(path: *const c_char, flags: c_int, ...) -> c_int;
    fn read(descriptor: c_int, buffer: *mut c_void, length: usize) -> isize;
    fn write(descriptor: c_int, buffer: *const c_void, length: usize) -> isize;
    fn close(descriptor: c_int) -> c_int;
    fn clock_gettime(clock: c_int, time: *mut Time) -> c_int;
    fn signal(number: c_int, action: usize) -> usize;
    fn execve(path: *const c_char, words: Strings, environment: Strings) -> c_int;
    fn __errno_location() -> *mut c_int;
    fn _exit(status: c_int) -> !;
}

/// A list of C strings that ends in a null pointer, as the kernel made it for us.
type Strings = *const *const c_char;

// SAFETY: the C library calls a function of this name and form, and nothing else is called so.
#[unsafe(no_mangle)]
extern "C" fn main(count: c_int, words: Strings, environment: Strings) -> c_int {
    end_when_told();
    // SAFETY: the static is read like that because others write it while the program is a file.
    let waits_for = unsafe { (&raw const WAITS_FOR).read_volatile() };
    if waits_for[16] != b'n' {
        wait(waits_for[16] == b'r', environment);
    }
    if count < 2 {
        fail(&[b"No command specified"]);
    }
    // SAFETY: there are `count` words, and a null pointer behind them.
    run(unsafe { words.add(1) }, environment)
}

/// Installs handlers for SIGINT and SIGTERM, because a container's first process ignores signals that have no handler.
fn end_when_told() {
    extern "C" fn end(_: c_int) {
        // SAFETY: it may be called at any moment.
        unsafe { _exit(TOLD_TO_END) }
    }
    for number in [SIGINT, SIGTERM] {
        // SAFETY: the action is a function of the form that signals need. The program we become gets back what
        // was ignored; it would lose our action by itself.
        unsafe {
            if signal(number, end as extern "C" fn(c_int) as usize) == SIG_IGN {
                signal(number, SIG_IGN);
            }
        }
    }
}

/// Waits until there is an interface that works, or ends the program.
fn wait(for_route: bool, environment: Strings) {
    // Subscribe first, so that no change between two checks is missed.
    let notifications = listen();
    // SAFETY: plain numbers.
    let query_socket = unsafe { socket(AF_INET, SOCK_ANY, 0) };
    let mut wait_timeout = Timeout::new(variable(environment, timeout::VARIABLE), now_ms());
    loop {
        match wait_timeout.step(look(query_socket, for_route), now_ms()) {
            Step::Run => break,
            Step::GiveUp => fail(&[b"Unable to find interface ", INTERFACE]),
            Step::Wait => pause(notifications),
        }
    }
    // SAFETY: both are ours, or -1, which is refused.
    unsafe {
        close(notifications);
        close(query_socket);
    }
}

/// A socket that becomes readable when links or routes change; -1 where there is none to be had.
fn listen() -> c_int {
    let address = NetlinkAddress {
        family: AF_NETLINK as u16,
        padding: 0,
        port: 0,
        groups: GROUPS,
    };
    // SAFETY: the address is whole and outlives the call.
    unsafe {
        let notifications = socket(AF_NETLINK, SOCK_RAW, NETLINK_ROUTE);
        bind(
            notifications,
            &address,
            size_of::<NetlinkAddress>() as c_uint,
        );
        notifications
    }
}

/// Waits for a netlink notification, for at most `LOOK_MS`.
fn pause(notifications: c_int) {
    let mut polls = Poll {
        descriptor: notifications,
        events: POLLIN,
        returned: 0,
    };
    let mut buffer = [0; 4096];
    // SAFETY: the kernel writes into what it is given, and no more than that. A negative descriptor is passed over.
    unsafe {
        poll(&mut polls, 1, LOOK_MS);
        // Discard the notifications: the caller checks the state itself.
        while notifications >= 0
            && recv(
                notifications,
                buffer.as_mut_ptr().cast(),
                buffer.len(),
                MSG_DONTWAIT,
            ) > 0
        {}
    }
}

fn look(query_socket: c_int, for_route: bool) -> Interface {
    let mut request = InterfaceRequest {
        name: [0; 16],
        flags: 0,
        rest: [0; 22],
    };
    request.name[..INTERFACE.len()].copy_from_slice(INTERFACE);
    // SAFETY: the request is as large as the kernel's.
    if unsafe { ioctl(query_socket, SIOCGIFFLAGS, &raw mut request) } < 0 {
        Interface::Absent
    } else if request.flags & IFF_UP == 0 {
        Interface::Down
    } else if for_route && !has_route() {
        Interface::Up
    } else {
        Interface::Ready
    }
}

/// Returns whether the interface has the multicast route. If the table cannot be read, returns `true` to end the wait.
fn has_route() -> bool {
    let mut look = routes::Look::new(INTERFACE);
    let mut buffer = [0; 4096];
    // SAFETY: the path ends in a zero; the kernel writes no more than the buffer holds.
    unsafe {
        let table = open(c"/proc/net/route".as_ptr(), 0);
        if table < 0 {
            return true;
        }
        while let Ok(length @ 1..) =
            usize::try_from(read(table, buffer.as_mut_ptr().cast(), buffer.len()))
        {
            look.read(buffer.get(..length).unwrap_or_default());
        }
        close(table);
    }
    look.is_found()
}

/// Executes the program that the first word names.
fn run(words: Strings, environment: Strings) -> ! {
    // SAFETY: the caller has seen that there is a word.
    let program = unsafe { CStr::from_ptr(*words) };
    let name = program.to_bytes();
    if search::is_path(name) {
        // SAFETY: all of it is as the kernel gave it to us.
        unsafe { execve(program.as_ptr(), words, environment) };
        fail_to_run(name, error());
    }
    let path = variable(environment, search::VARIABLE).unwrap_or_default();
    let mut buffer = [0; PATH_BYTES_MAX];
    for directory in search::directories(path) {
        let Some(found) = search::join(directory, name, &mut buffer) else {
            continue;
        };
        // SAFETY: the path ends in a zero, the rest is as the kernel gave it to us.
        unsafe { execve(found.as_ptr().cast(), words, environment) };
        // What is not there, or not to be run, may be in another directory.
        if !matches!(error(), ENOENT | ENOTDIR | EACCES) {
            fail_to_run(name, error());
        }
    }
    let reason = b"\": executable file not found in $PATH";
    exit_with(NOT_FOUND, &[b"exec: \"", name, reason])
}

fn fail_to_run(name: &[u8], error: c_int) -> ! {
    let (status, reason): (c_int, &[u8]) = match error {
        ENOENT => (NOT_FOUND, b"no such file or directory"),
        ENOTDIR => (NOT_FOUND, b"not a directory"),
        EACCES => (NOT_EXECUTABLE, b"permission denied"),
        E2BIG => (FAILED, b"argument list too long"),
        ENOEXEC => (FAILED, b"exec format error"),
        _ => (FAILED, b"it cannot be run"),
    };
    exit_with(status, &[b"exec: \"", name, b"\": ", reason])
}

/// The value of a variable, given with the `=` behind its name.
fn variable(environment: Strings, name: &[u8]) -> Option<&'static [u8]> {
    let mut entry = environment;
    // SAFETY: the kernel's list ends in a null pointer and lives as long as we do.
    unsafe {
        while !(*entry).is_null() {
            if let Some(value) = CStr::from_ptr(*entry).to_bytes().strip_prefix(name) {
                return Some(value);
            }
            entry = entry.add(1);
        }
    }
    None
}

fn now_ms() -> u64 {
    let mut time = Time {
        seconds: 0,
        nanoseconds: 0,
    };
    // SAFETY: the time is written into what is given.
    unsafe { clock_gettime(CLOCK_MONOTONIC, &mut time) };
    time.seconds as u64 * 1000 + time.nanoseconds as u64 / 1_000_000
}

fn error() -> c_int {
    // SAFETY: the C library keeps it for as long as there is a thread.
    unsafe { *__errno_location() }
}

fn fail(words: &[&[u8]]) -> ! {
    exit_with(FAILED, words)
}

/// Writes a line to the container's log, and exits.
fn exit_with(status: c_int, words: &[&[u8]]) -> ! {
    for word in words.iter().copied().chain([&b"\n"[..]]) {
        // SAFETY: the bytes are there. Nobody is left to tell if they cannot be written.
        unsafe { write(STDERR, word.as_ptr().cast(), word.len()) };
    }
    // SAFETY: nothing of ours needs an end.
    unsafe { _exit(status) }
}

#[panic_handler]
fn panic(_: &core::panic::PanicInfo<'_>) -> ! {
    fail(&[b"the wait program is broken"])
}

/// Named by the core library, which is compiled for programs that unwind. Nobody calls it.
// SAFETY: nothing else is called so.
#[unsafe(no_mangle)]
extern "C" fn rust_eh_personality() {}
