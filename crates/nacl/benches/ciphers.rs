//! Sealing and opening in place by each cipher: a full-size datagram (1420 bytes) and a small one (64).

use std::hint::black_box;

use criterion::{BatchSize, Criterion, Throughput, criterion_group, criterion_main};
use nacl::hybrid::{Dialler, Stretched, Terms, accept};
use nacl::{DirectionKey, GcmKey, SessionKey, TAG_BYTES};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};

const PAYLOAD_BYTES: [usize; 2] = [64, 1420];

fn secretbox(criterion: &mut Criterion) {
    let key = DirectionKey::new(&SessionKey::from_bytes([7; 32]), [0x80; 16]);
    measure(
        criterion,
        "secretbox",
        |counter, buf| key.seal_in_place(counter, buf),
        |buf| key.open_in_place(0, buf).is_ok(),
    );
}

fn gcm(criterion: &mut Criterion) {
    let key = GcmKey::new(&SessionKey::from_bytes([7; 32]), true);
    measure(
        criterion,
        "gcm",
        |counter, buf| key.seal_in_place(counter, buf),
        |buf| key.open_in_place(0, buf).is_ok(),
    );
}

/// What WireGuard uses; here to compare the engines of `weft wg` and of the sleeve apart from their ciphers.
fn chacha20poly1305(criterion: &mut Criterion) {
    let key = UnboundKey::new(&CHACHA20_POLY1305, &[7; 32]).expect("32 bytes are a key");
    let key = LessSafeKey::new(key);
    let nonce = |counter: u64| {
        let mut nonce = [0; 12];
        nonce[4..].copy_from_slice(&counter.to_le_bytes());
        Nonce::assume_unique_for_key(nonce)
    };
    measure(
        criterion,
        "chacha20poly1305",
        |counter, buf| {
            let text = buf.len() - TAG_BYTES;
            let (text, room) = buf.split_at_mut(text);
            let tag = key.seal_in_place_separate_tag(nonce(counter), Aad::empty(), text);
            room.copy_from_slice(tag.expect("it is not too long").as_ref());
        },
        |buf| key.open_in_place(nonce(0), Aad::empty(), buf).is_ok(),
    );
}

fn measure(
    criterion: &mut Criterion,
    name: &str,
    seal: impl Fn(u64, &mut [u8]),
    open: impl Fn(&mut [u8]) -> bool,
) {
    for bytes in PAYLOAD_BYTES {
        let mut group = criterion.benchmark_group(format!("{name}/{bytes}"));
        group.throughput(Throughput::Bytes(bytes as u64));
        let mut buf = vec![1; TAG_BYTES + bytes];
        let mut counter = 0;
        group.bench_function("seal", |bencher| {
            bencher.iter(|| {
                counter += 1;
                seal(counter, black_box(&mut buf));
            });
        });
        let mut sealed = vec![1; TAG_BYTES + bytes];
        seal(0, &mut sealed);
        group.bench_function("open", |bencher| {
            bencher.iter_batched_ref(
                || sealed.clone(),
                |sealed| open(black_box(sealed)),
                BatchSize::SmallInput,
            );
        });
        group.finish();
    }
}

/// What a link of version 3 costs each end, and a daemon once.
fn agreement(criterion: &mut Criterion) {
    let stretched = Stretched::new(b"correct horse");
    let terms = Terms {
        stretched: &stretched,
        headers: b"weave\x02\x03weave\x02\x03",
        seed: &[7; 32],
    };
    let offer = *Dialler::new(terms).offer();
    let (answer, _) = accept(terms, &offer).expect("an honest offer");
    let mut group = criterion.benchmark_group("agreement");
    group.bench_function("dial", |bencher| {
        bencher.iter(|| Dialler::new(black_box(terms)).finish(&answer));
    });
    group.bench_function("accept", |bencher| {
        bencher.iter(|| accept(black_box(terms), &offer))
    });
    group.sample_size(10).bench_function("stretch", |bencher| {
        bencher.iter(|| Stretched::new(black_box(b"correct horse")));
    });
    group.finish();
}

criterion_group!(benches, secretbox, gcm, chacha20poly1305, agreement);
criterion_main!(benches);
