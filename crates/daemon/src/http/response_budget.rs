//! Answers that take room until they are sent: a client may leave them unread.

use axum::body::Bytes;

struct Budgeted<T, R> {
    content: T,
    _room: R,
}

impl<T: AsRef<[u8]>, R> AsRef<[u8]> for Budgeted<T, R> {
    fn as_ref(&self) -> &[u8] {
        self.content.as_ref()
    }
}

/// The bytes of an answer, which give back their room when they are gone.
pub(super) fn budgeted<T, R>(content: T, room: R) -> Bytes
where
    T: AsRef<[u8]> + Send + 'static,
    R: Send + 'static,
{
    Bytes::from_owner(Budgeted {
        content,
        _room: room,
    })
}
