//! Messages of HTTP as they pass the Docker proxy, from clients and from the engine.

use docker::framing::{Body, Rest, request, response, with_length};

/// Lengths of pieces that a stream is cut into.
const PIECES: [usize; 4] = [1, 2, 7, 4096];

/// A head is whole at one length only and says the same with another body; a body ends at the same place however it is
/// cut, and says the same.
pub fn run(bytes: &[u8]) {
    if let Ok(Some((head, length))) = request(bytes) {
        assert!(length <= bytes.len());
        assert_eq!(
            request(&bytes[..length - 1]),
            Ok(None),
            "the end is the end"
        );
        let other = with_length(&bytes[..length], Some(7));
        let (same, end) = request(&other).expect("understood").expect("whole");
        assert_eq!((same.body, end), (Body::Length(7), other.len()));
        assert_eq!((&same.method, &same.target), (&head.method, &head.target));
        assert!(!same.expects_continue && !same.has_odd_host);
        body(head.body, &bytes[length..]);
    }
    for method in ["GET", "HEAD"] {
        if let Ok(Some((head, length))) = response(bytes, method) {
            assert!(length <= bytes.len());
            body(head.body, &bytes[length..]);
        }
    }
    body(Body::Chunked, bytes);
}

fn body(body: Body, bytes: &[u8]) {
    let read = PIECES.map(|piece| {
        let (mut rest, mut said, mut length) = (Rest::new(body), Vec::new(), 0);
        for piece in bytes.chunks(piece) {
            match rest.read(piece, |content| said.extend_from_slice(content)) {
                Ok(taken) => length += taken,
                Err(error) => return Err(error),
            }
            if rest.is_over() {
                break;
            }
        }
        assert!(said.len() <= length && length <= bytes.len());
        Ok((said, length, rest.is_over()))
    });
    assert!(read.iter().all(|other| *other == read[0]), "{read:?}");
}
