//! What a passphrase is worth to somebody who guesses, and passphrases that nobody guesses.

use anyhow::Context;
use mesh::Password;
use rustix::rand::{GetRandomFlags, getrandom};
use zeroize::Zeroizing;

use crate::base::error::Outcome;
use crate::base::output::print;
use crate::client::Client;

/// A passphrase worth fewer bits is warned about: at 10^12 guesses a second, 2^80 take 38 000 years.
pub(crate) const BITS_ENOUGH: u32 = 80;

/// Characters of those we make: 131 bits.
const MADE_CHARS: usize = 22;
const ALPHABET: &[u8; 62] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789";

/// More than this is enough whatever it is.
const JUDGED_CHARS: usize = 256;
/// A word out of 8000, which are as many as people choose from.
const WORD_BITS: u32 = 13;
/// Longer runs of letters are several words.
const WORD_LETTERS: u32 = 9;
const DIGIT_BITS: u32 = 3;
const OTHER_BITS: u32 = 5;
/// Rows and columns of keys, which fingers find by themselves.
const KEYBOARD: [&str; 13] = [
    "qwertyuiop",
    "asdfghjkl",
    "zxcvbnm",
    "1qaz",
    "2wsx",
    "3edc",
    "4rfv",
    "5tgb",
    "6yhn",
    "7ujm",
    "qwertz",
    "azerty",
    "yxcvbnm",
];

/// Prints a new one.
pub(crate) fn passphrase(client: &Client) -> Outcome {
    let made = make()?;
    if !client.json {
        return print(&made);
    }
    // In pieces, so that there is no copy to be wiped.
    ["{\n    \"passphrase\": \"", made.trim_end(), "\"\n}\n"]
        .into_iter()
        .try_for_each(print)
}

/// Returns a new passphrase.
pub(crate) fn generate() -> anyhow::Result<Password> {
    Password::new(make()?.trim_end()).context("generating a passphrase")
}

/// One that `launch` does not warn about, with the end of its line.
fn make() -> anyhow::Result<Zeroizing<String>> {
    loop {
        let mut made = Zeroizing::new(String::with_capacity(MADE_CHARS + 1));
        while made.len() < MADE_CHARS {
            let mut byte = Zeroizing::new([0]);
            getrandom(&mut *byte, GetRandomFlags::empty()).context("generating a passphrase")?;
            // The two numbers without a character are drawn again, so that all are as likely.
            if let Some(character) = ALPHABET.get(usize::from(byte[0] % 64)) {
                made.push(char::from(*character));
            }
        }
        if bits(&made) >= BITS_ENOUGH {
            made.push('\n');
            return Ok(made);
        }
    }
}

/// What guessing a passphrase costs whoever knows how people choose them, bits:
///
/// * a character that ends a row (`aaa`, `123`, `cba`, `qwe`) or three that were there before is worth nothing;
/// * any other digit 3, any other character 5;
/// * but if letters stand together as in words, then each word of up to nine letters is worth 13, and a
///   sign between words counts once.
///
/// As in words are three and a half letters together on average, if each word has three to nine or a
/// quarter of all letters are vowels. `0 1 3 4 5 7 @ $` between letters are letters (`n3tw0rk`), but not
/// where `2 6 8 9` are between letters too: then they are there by chance.
///
/// Nobody can tell for sure: a quotation is worth less, and a few passphrases made by a machine look like words.
pub(crate) fn bits(text: &str) -> u32 {
    let end = text.char_indices().nth(JUDGED_CHARS);
    let text = end.map_or(text, |(end, _)| &text[..end]);
    let is_disguised = !text
        .char_indices()
        .any(|(at, character)| "2689".contains(character) && is_between_letters(text, at));
    let (mut of_any, mut beside_words) = (0, 0);
    let mut vowels = 0;
    let mut words: Vec<Word> = Vec::new();
    let mut before = Before::Other;
    for (at, character) in text.char_indices() {
        let is_new = !goes_on(text, at, character);
        let worth = match character {
            _ if !is_new => 0,
            '0'..='9' => DIGIT_BITS,
            _ => OTHER_BITS,
        };
        of_any += worth;
        let (is_joined, now) = if character.is_alphabetic() {
            before.then(character.is_uppercase())
        } else if is_disguised && "013457@$".contains(character) && is_between_letters(text, at) {
            (true, before)
        } else {
            before = Before::Other;
            if character.is_ascii_digit() || !text[..at].contains(character) {
                beside_words += worth;
            }
            continue;
        };
        before = now;
        // Nobody draws letters of other alphabets by chance.
        vowels += u32::from(!character.is_ascii() || "aeiouAEIOU0134@".contains(character));
        if !is_joined {
            words.push(Word::default());
        }
        if let Some(word) = words.last_mut() {
            word.letters += 1;
            word.new_letters += u32::from(is_new);
        }
    }
    if !are_words(&words, vowels) {
        return of_any;
    }
    beside_words + words.iter().map(Word::worth).sum::<u32>()
}

/// Letters that stand together.
#[derive(Default)]
struct Word {
    letters: u32,
    /// Those that end no row.
    new_letters: u32,
}

impl Word {
    fn worth(&self) -> u32 {
        let words = self.new_letters.div_ceil(WORD_LETTERS);
        (OTHER_BITS * self.new_letters).min(WORD_BITS * words)
    }
}

/// Whether somebody chose these, rather than a machine each letter.
fn are_words(words: &[Word], vowels: u32) -> bool {
    let count = u32::try_from(words.len()).unwrap_or(u32::MAX);
    let letters: u32 = words.iter().map(|word| word.letters).sum();
    let is_usual = |word: &Word| (3..=WORD_LETTERS).contains(&word.letters);
    count > 0 && 2 * letters >= 7 * count && (4 * vowels >= letters || words.iter().all(is_usual))
}

/// Whether the digits and signs here have a letter before and behind them.
fn is_between_letters(text: &str, at: usize) -> bool {
    let is_other = |character: &char| !character.is_ascii_digit() && !"@$".contains(*character);
    let (before, behind) = text.split_at(at);
    let ends = [
        before.chars().rev().find(is_other),
        behind.chars().find(is_other),
    ];
    ends.iter().all(|end| end.is_some_and(char::is_alphabetic))
}

/// Whether the character here ends a row, or three that were there before.
fn goes_on(text: &str, at: usize, character: char) -> bool {
    let mut earlier = text[..at].char_indices().rev();
    let (Some((_, second)), Some((start, first))) = (earlier.next(), earlier.next()) else {
        return false;
    };
    let step = u32::from(second).abs_diff(u32::from(first));
    let three = &text[start..at + character.len_utf8()];
    let is_on_keyboard = KEYBOARD.iter().any(|row| {
        let mut keys = three.to_ascii_lowercase();
        let there = row.contains(&keys);
        keys = keys.chars().rev().collect();
        there || row.contains(&keys)
    });
    let is_row = step <= 1
        && u32::from(second) + u32::from(second) == u32::from(first) + u32::from(character);
    is_row || is_on_keyboard || text[..at].contains(three)
}

/// What the character before was.
#[derive(Clone, Copy)]
enum Before {
    Other,
    /// A capital that opens a word.
    Initial,
    Capital,
    Small,
}

impl Before {
    /// Whether a letter belongs to the word of the one before, and what it is itself.
    const fn then(self, is_capital: bool) -> (bool, Self) {
        match (self, is_capital) {
            (Self::Other | Self::Small, true) => (false, Self::Initial),
            (Self::Initial | Self::Capital, true) => (true, Self::Capital),
            (Self::Initial | Self::Small, false) => (true, Self::Small),
            (Self::Other | Self::Capital, false) => (false, Self::Small),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// F41.
    #[test]
    fn a_passphrase_is_worth_what_it_costs_to_guess() {
        let cases = [
            ("hunter22", 19),
            ("Tr0ub4dor&3", 21),
            ("P4ssw0rd-W34v3-N3tw0rk", 47),
            ("S3cur3W34v3N3tw0rk!", 44),
            ("WeaveNet2024!", 43),
            ("1234567890123456789012345678901234567890", 12),
            ("secretsecretsecretsecretsecretsecret", 13),
            ("1qaz2wsx3edc4rfv5tgb", 40),
            ("QwertyuiopAsdfghjklZxcvbnm", 30),
            ("correct horse battery staple", 57),
            ("bright-strong-black-night", 57),
            ("strong bright night sky", 57),
            ("BrightStrongBlackNight42", 58),
            ("correct-horse-battery-staple-42", 63),
            ("correct horse battery staple orbit velvet lantern", 96),
            (
                "Grüße-Käsekuchen-Löwenzahn-Straßenbahn-Überfluß-Türklinke",
                109,
            ),
            ("kQ7mXz2RwB9tLp4VnH8sJd", 100),
            ("9f86d081884c7d659a2feaa0c55ad015", 120),
            ("3f0e4b7a-1c5d-4e2b-9a70-c41d5e8f7b03", 144),
            ("dGhJ3k+Vw0Zr/8YqLx5NbA==", 107),
            ("", 0),
        ];
        let judged = cases.map(|(text, _)| (text, bits(text)));
        assert_eq!(judged, cases);
    }

    #[test]
    fn passphrases_of_ours_are_long_all_different_and_never_warned_about() {
        let made: std::collections::BTreeSet<_> = (0..1000)
            .map(|_| make().expect("the kernel gives random bytes").to_string())
            .collect();
        assert_eq!(made.len(), 1000);
        for text in made {
            let text = text.trim_end();
            assert_eq!(text.len(), MADE_CHARS);
            assert!(bits(text) >= BITS_ENOUGH, "{text}");
        }
    }
}
