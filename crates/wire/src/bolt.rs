//! Reads one bucket from a file of bbolt, Weave Net's database, and writes files with one bucket.
//!
//! Numbers are in the byte order of the host. Pages 0 and 1 are *meta* pages, of which the later transaction counts.
//!
//! ```text
//! page      id (8) | flags (2) | count (2) | further pages that it takes (4) | elements | their keys and values
//! meta      magic (4) | version (4) | page size (4) | flags (4) | root (8) | sequence (8) | free list (8) | pages (8) |
//!           transaction (8) | FNV-1a of all that (8)
//! branch    offset of the key from here (4) | its length (4) | page (8)
//! leaf      flags (4) | offset of the key from here (4) | its length (4) | that of the value behind it (4)
//! bucket    as a value: its root (8) | sequence (8) | if the root is 0, a leaf page
//! ```

use std::collections::BTreeMap;

const MAGIC: u32 = 0xed0c_daed;
const VERSION: u32 = 2;
const HEAD_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// The length of a meta page's fields before its checksum.
const META_BYTES: usize = 56;
/// The page size of the files that Weft writes.
const PAGE_BYTES: usize = 4096;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;
/// Flag of a leaf's element whose value is a bucket.
const IS_BUCKET: u32 = 1;
/// The most pages and elements that are visited. Weave Net has six keys.
const STEPS_MAX: usize = 4096;

/// The offsets of the fields in a meta page, counted from the end of the page header.
const META_MAGIC_AT: usize = 0;
const META_VERSION_AT: usize = 4;
const META_PAGE_SIZE_AT: usize = 8;
const META_ROOT_AT: usize = 16;
const META_PAGES_AT: usize = 40;
const META_TRANSACTION_AT: usize = 48;
/// The smallest page size that is accepted.
const PAGE_BYTES_MIN: usize = 512;

/// Keys and their values.
pub type Bucket<'f> = BTreeMap<&'f [u8], &'f [u8]>;

/// Why a file is not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BoltError {
    /// The magic number or the version is wrong.
    #[error("it is not a bbolt database, or is from another CPU architecture")]
    Foreign,
    /// It has fewer pages than it says.
    #[error("it is truncated")]
    Truncated,
    /// The file is inconsistent.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// The file is intact, but belongs to another program.
    #[error("it is the database of another program")]
    NoBucket,
}

/// Returns the top-level bucket of this name.
///
/// A damaged meta page is an error even if the other one is intact, because that may describe an older state.
pub fn read<'f>(file: &'f [u8], name: &[u8]) -> Result<Bucket<'f>, BoltError> {
    let first = Meta::read(file)?;
    let second =
        Meta::read(file.get(first.page_bytes..).unwrap_or_default()).map_err(
            |error| match error {
                BoltError::Foreign if file.len() < first.page_bytes + HEAD_BYTES + 8 => {
                    BoltError::Truncated
                }
                BoltError::Foreign => BoltError::Damaged("a meta page is invalid"),
                BoltError::Truncated | BoltError::Damaged(_) | BoltError::NoBucket => error,
            },
        )?;

    let meta = if second.transaction > first.transaction {
        second
    } else {
        first
    };

    let file = meta
        .pages
        .checked_mul(meta.page_bytes)
        .and_then(|bytes| file.get(..bytes));
    let mut tree = Tree {
        file: file.ok_or(BoltError::Truncated)?,
        page_bytes: meta.page_bytes,
        steps: 0,
    };

    let top = tree.leaves(tree.page(meta.root)?)?;
    let bucket = top
        .iter()
        .find(|(flags, key, _)| flags & IS_BUCKET != 0 && *key == name);
    let (_, _, value) = bucket.ok_or(BoltError::NoBucket)?;
    let root = match read_u64(value, 0).ok_or(BoltError::Damaged("a bucket has no root"))? {
        0 => value.get(HEAD_BYTES..).unwrap_or_default(),
        id => tree.page(id)?,
    };

    Ok(tree
        .leaves(root)?
        .into_iter()
        .map(|(_, key, value)| (key, value))
        .collect())
}

/// Returns a file with this one bucket, which must have few keys and less than 4 GiB.
pub fn write(name: &[u8], bucket: &Bucket<'_>) -> Vec<u8> {
    const FREE: u64 = 2;
    const ROOT: u64 = 3;
    const KEYS: u64 = 4;
    let root = [KEYS, 0].map(u64::to_ne_bytes).concat();
    let rest = [
        page(FREE, FREE_LIST, 0, &[]),
        leaf(ROOT, IS_BUCKET, &Bucket::from([(name, &root[..])])),
        leaf(KEYS, 0, bucket),
    ]
    .concat();

    let meta = |id: u64| {
        let first_fields = [MAGIC, VERSION, PAGE_BYTES as u32, 0]
            .map(u32::to_ne_bytes)
            .concat();
        let pages = FREE + (rest.len() / PAGE_BYTES) as u64;
        let fields = [
            first_fields,
            [ROOT, 0, FREE, pages, id].map(u64::to_ne_bytes).concat(),
        ]
        .concat();
        page(
            id,
            META,
            0,
            &[&fields[..], &checksum(&fields).to_ne_bytes()].concat(),
        )
    };
    [&meta(0)[..], &meta(1), &rest].concat()
}

#[derive(Clone, Copy)]
struct Meta {
    page_bytes: usize,
    root: usize,
    pages: usize,
    transaction: usize,
}

impl Meta {
    fn read(page: &[u8]) -> Result<Self, BoltError> {
        let fields = page.get(HEAD_BYTES..).unwrap_or_default();
        let magic = read_u32(fields, META_MAGIC_AT);
        let version = read_u32(fields, META_VERSION_AT);
        if magic != Some(MAGIC as usize) || version != Some(VERSION as usize) {
            return Err(BoltError::Foreign);
        }

        let stored_checksum = at(fields, META_BYTES)
            .map(u64::from_ne_bytes)
            .ok_or(BoltError::Truncated)?;
        let meta = || {
            Some(Self {
                page_bytes: read_u32(fields, META_PAGE_SIZE_AT)
                    .filter(|bytes| bytes.is_power_of_two() && *bytes >= PAGE_BYTES_MIN)?,
                root: read_u64(fields, META_ROOT_AT)?,
                pages: read_u64(fields, META_PAGES_AT)?,
                transaction: read_u64(fields, META_TRANSACTION_AT)?,
            })
        };

        let is_whole = stored_checksum == checksum(&fields[..META_BYTES]);
        meta()
            .filter(|_| is_whole)
            .ok_or(BoltError::Damaged("a meta page has a wrong checksum"))
    }
}

/// Flags, key and value.
type Element<'f> = (u32, &'f [u8], &'f [u8]);

struct Tree<'f> {
    file: &'f [u8],
    page_bytes: usize,
    steps: usize,
}

impl<'f> Tree<'f> {
    /// Returns a page together with its overflow pages.
    fn page(&self, id: usize) -> Result<&'f [u8], BoltError> {
        let page = || {
            let rest = self.file.get(id.checked_mul(self.page_bytes)?..)?;
            let bytes = read_u32(rest, 12)?
                .checked_add(1)?
                .checked_mul(self.page_bytes)?;
            rest.get(..bytes).filter(|_| read_u64(rest, 0) == Some(id))
        };
        page().ok_or(BoltError::Damaged("a page is at the wrong position"))
    }

    /// All elements of the leaves below a page.
    fn leaves(&mut self, root: &'f [u8]) -> Result<Vec<Element<'f>>, BoltError> {
        let outside = BoltError::Damaged("a key or a value is outside its page");
        let mut pages = vec![root];
        let mut found = Vec::new();
        while let Some(page) = pages.pop() {
            let [kind, count] = [8, 10].map(|offset| at(page, offset).map(u16::from_ne_bytes));
            let count = usize::from(count.ok_or(outside)?);
            self.steps += 1 + count;
            if self.steps > STEPS_MAX {
                return Err(BoltError::Damaged(
                    "its pages form a cycle, or hold too many keys",
                ));
            }

            for element in (0..count).map(|place| page.get(HEAD_BYTES + place * ELEMENT_BYTES..)) {
                let element = element.ok_or(outside)?;
                match kind {
                    Some(BRANCH) => pages.push(self.page(read_u64(element, 8).ok_or(outside)?)?),
                    Some(LEAF) => found.push(leaf_element(element).ok_or(outside)?),
                    Some(_) | None => {
                        return Err(BoltError::Damaged("a page is of the wrong kind"));
                    }
                }
            }
        }
        Ok(found)
    }
}

fn leaf_element(element: &[u8]) -> Option<Element<'_>> {
    let (key, rest) = element
        .get(read_u32(element, 4)?..)?
        .split_at_checked(read_u32(element, 8)?)?;
    Some((
        at(element, 0).map(u32::from_ne_bytes)?,
        key,
        rest.get(..read_u32(element, 12)?)?,
    ))
}

fn leaf(id: u64, flags: u32, bucket: &Bucket<'_>) -> Vec<u8> {
    let mut elements = Vec::new();
    let mut bytes = Vec::new();
    for (place, (key, value)) in bucket.iter().enumerate() {
        let offset = (bucket.len() - place) * ELEMENT_BYTES + bytes.len();
        let numbers = [offset, key.len(), value.len()]
            .map(|number| u32::try_from(number).expect("the caller's promise"));
        elements.extend(
            [flags]
                .into_iter()
                .chain(numbers)
                .flat_map(u32::to_ne_bytes),
        );
        bytes.extend([*key, *value].concat());
    }
    let count = u16::try_from(bucket.len()).expect("the caller's promise");
    page(id, LEAF, count, &[elements, bytes].concat())
}

fn page(id: u64, kind: u16, count: u16, body: &[u8]) -> Vec<u8> {
    let pages = (HEAD_BYTES + body.len()).div_ceil(PAGE_BYTES);
    let further = u32::try_from(pages - 1).expect("the caller's promise");
    let mut page = [
        &id.to_ne_bytes()[..],
        &kind.to_ne_bytes(),
        &count.to_ne_bytes(),
        &further.to_ne_bytes(),
        body,
    ]
    .concat();
    page.resize(pages * PAGE_BYTES, 0);
    page
}

/// FNV-1a of 64 bits.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

fn at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

fn read_u32(bytes: &[u8], offset: usize) -> Option<usize> {
    u32::from_ne_bytes(at(bytes, offset)?).try_into().ok()
}

fn read_u64(bytes: &[u8], offset: usize) -> Option<usize> {
    u64::from_ne_bytes(at(bytes, offset)?).try_into().ok()
}
