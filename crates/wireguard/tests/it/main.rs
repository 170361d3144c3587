//! The WireGuard protocol between our own peers, and against recorded sessions.

#[path = "../../../overlay/tests/it/allocator.rs"]
mod allocator;
mod conversation;
mod memory;
mod recorded;
mod scene;
