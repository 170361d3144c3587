//! Files of bbolt, Weave Net's database: one bucket is read out of them, or they are made of one.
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
/// Of a meta page's fields before its checksum.
const META_BYTES: usize = 56;
/// Of the files that we make.
const PAGE_BYTES: usize = 4096;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
const FREE_LIST: u16 = 16;
/// Flag of a leaf's element whose value is a bucket.
const IS_BUCKET: u32 = 1;
/// Pages and elements that are looked at; Weave Net has six keys.
const STEPS_MAX: usize = 4096;

/// Keys and their values.
pub type Bucket<'f> = BTreeMap<&'f [u8], &'f [u8]>;

/// Why a file is not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BoltError {
    /// It begins otherwise.
    #[error("it is not a bbolt database, or is from another CPU architecture")]
    Foreign,
    /// It has fewer pages than it says.
    #[error("it is truncated")]
    Truncated,
    /// Something in it contradicts the rest.
    #[error("it is damaged: {0}")]
    Damaged(&'static str),
    /// It is whole, and of some other program.
    #[error("it is the database of another program")]
    NoBucket,
}

/// The bucket of this name at the top of a file.
///
/// A meta page that is damaged is an error although the other one may be whole: that may be of an older state.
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
    let root = match wide(value, 0).ok_or(BoltError::Damaged("a bucket has no root"))? {
        0 => value.get(HEAD_BYTES..).unwrap_or_default(),
        id => tree.page(id)?,
    };
    Ok(tree
        .leaves(root)?
        .into_iter()
        .map(|(_, key, value)| (key, value))
        .collect())
}

/// A file with this one bucket, which has few keys and less than 4 GiB.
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
        let narrow = [MAGIC, VERSION, PAGE_BYTES as u32, 0]
            .map(u32::to_ne_bytes)
            .concat();
        let pages = FREE + (rest.len() / PAGE_BYTES) as u64;
        let fields = [
            narrow,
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
        if (narrow(fields, 0), narrow(fields, 4)) != (Some(MAGIC as usize), Some(VERSION as usize))
        {
            return Err(BoltError::Foreign);
        }
        let told = at(fields, META_BYTES)
            .map(u64::from_ne_bytes)
            .ok_or(BoltError::Truncated)?;
        let meta = || {
            Some(Self {
                page_bytes: narrow(fields, 8)
                    .filter(|bytes| bytes.is_power_of_two() && *bytes >= 512)?,
                root: wide(fields, 16)?,
                pages: wide(fields, 40)?,
                transaction: wide(fields, 48)?,
            })
        };
        let is_whole = told == checksum(&fields[..META_BYTES]);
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
    /// With the further pages that it takes.
    fn page(&self, id: usize) -> Result<&'f [u8], BoltError> {
        let page = || {
            let rest = self.file.get(id.checked_mul(self.page_bytes)?..)?;
            let bytes = narrow(rest, 12)?
                .checked_add(1)?
                .checked_mul(self.page_bytes)?;
            rest.get(..bytes).filter(|_| wide(rest, 0) == Some(id))
        };
        page().ok_or(BoltError::Damaged("a page is at the wrong position"))
    }

    /// All elements of the leaves below a page.
    fn leaves(&mut self, root: &'f [u8]) -> Result<Vec<Element<'f>>, BoltError> {
        let outside = BoltError::Damaged("a key or a value is outside its page");
        let (mut pages, mut found) = (vec![root], Vec::new());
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
                    Some(BRANCH) => pages.push(self.page(wide(element, 8).ok_or(outside)?)?),
                    Some(LEAF) => found.push(of_leaf(element).ok_or(outside)?),
                    Some(_) | None => {
                        return Err(BoltError::Damaged("a page is of the wrong kind"));
                    }
                }
            }
        }
        Ok(found)
    }
}

fn of_leaf(element: &[u8]) -> Option<Element<'_>> {
    let (key, rest) = element
        .get(narrow(element, 4)?..)?
        .split_at_checked(narrow(element, 8)?)?;
    Some((
        at(element, 0).map(u32::from_ne_bytes)?,
        key,
        rest.get(..narrow(element, 12)?)?,
    ))
}

fn leaf(id: u64, flags: u32, bucket: &Bucket<'_>) -> Vec<u8> {
    let (mut elements, mut bytes) = (Vec::new(), Vec::new());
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

fn narrow(bytes: &[u8], offset: usize) -> Option<usize> {
    u32::from_ne_bytes(at(bytes, offset)?).try_into().ok()
}

fn wide(bytes: &[u8], offset: usize) -> Option<usize> {
    u64::from_ne_bytes(at(bytes, offset)?).try_into().ok()
}
