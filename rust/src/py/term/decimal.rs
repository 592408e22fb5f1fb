//! The text of a decimal number, as Python's `decimal` writes and reads it.

use std::fmt::Write;

/// A finite number of an everyday size.
pub struct Decimal {
    pub is_negative: bool,
    pub coefficient: u128,
    pub exponent: i8,
}

impl Decimal {
    /// None for infinity, NaN and numbers that don't fit.
    pub fn parse(text: &str) -> Option<Decimal> {
        let magnitude = text.trim_start_matches('-');
        let mut coefficient = 0u128;
        let mut exponent = 0i8;
        let mut in_fraction = false;
        for (at, byte) in magnitude.bytes().enumerate() {
            match byte {
                b'0'..=b'9' => {
                    let digit = u128::from(byte - b'0');
                    coefficient = coefficient.checked_mul(10)?.checked_add(digit)?;
                    exponent = exponent.checked_sub(in_fraction.into())?;
                }
                b'.' => in_fraction = true,
                b'E' | b'e' => {
                    exponent = exponent.checked_add(magnitude[at + 1..].parse().ok()?)?;
                    break;
                }
                _ => return None,
            }
        }
        Some(Decimal {
            is_negative: magnitude.len() < text.len(),
            coefficient,
            exponent,
        })
    }

    pub fn text(&self) -> String {
        const LONGEST: usize = 45;
        let mut text = String::with_capacity(LONGEST);
        if self.is_negative {
            text.push('-');
        }
        write!(text, "{}E{}", self.coefficient, self.exponent).expect("a String takes any text");
        text
    }
}

/// `Decimal::text` for a coefficient of 64 bits, without an allocation. It is written from its end.
pub struct ShortText {
    bytes: [u8; Self::LONGEST],
    start: usize,
}

impl ShortText {
    const LONGEST: usize = "-18446744073709551615E-128".len();

    pub fn new(is_negative: bool, coefficient: u64, exponent: i8) -> Self {
        let mut text = ShortText {
            bytes: [0; Self::LONGEST],
            start: Self::LONGEST,
        };
        text.prepend_number(exponent < 0, exponent.unsigned_abs().into());
        text.prepend(b'E');
        text.prepend_number(is_negative, coefficient);
        text
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[self.start..]
    }

    fn prepend_number(&mut self, is_negative: bool, mut magnitude: u64) {
        loop {
            self.prepend(b'0' + (magnitude % 10) as u8);
            magnitude /= 10;
            if magnitude == 0 {
                break;
            }
        }
        if is_negative {
            self.prepend(b'-');
        }
    }

    fn prepend(&mut self, byte: u8) {
        self.start -= 1;
        self.bytes[self.start] = byte;
    }
}
