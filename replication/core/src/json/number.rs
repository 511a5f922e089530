//! Exact decimal numbers. No operation costs more for a larger exponent.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::fmt;
use std::ops::Neg;
use std::str::FromStr;

use num_bigint::BigInt;

use crate::codec::{DecodeError, Put, Reader};

/// Most significant digits of a number.
const DIGITS_MAX: usize = 1000;
/// Largest exponent, above or below zero.
const EXPONENT_MAX: u64 = 1_000_000_000_000_000_000;
/// Most digits before and after the point of a number that is added. Every double fits.
pub const SUM_PLACES: i64 = 400;
/// Most zeros that are written instead of an exponent.
const ZEROS_MAX: i64 = 20;

/// Decimal number. `5`, `5.0` and `0.5e1` are the same one.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Number(Form);

/// The only form of a number: `Whole` if it fits.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Form {
    Whole(i64),
    Decimal(Box<Decimal>),
}

/// The number `sign × digits × 10^exponent`.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Decimal {
    /// -1, 0 or 1.
    sign: i8,
    /// Digits without zeros at either end.
    digits: Box<str>,
    exponent: i64,
}

/// Error: a text is not a number, or the number is beyond the limits.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("a number must be decimal, with at most {DIGITS_MAX} digits and an exponent of 18 digits")]
pub struct BadNumber;

impl Decimal {
    /// Returns `units × 10^exponent`. `units` are digits, which may follow a minus sign.
    fn new(units: &str, exponent: i64) -> Self {
        let digits = units.trim_start_matches(['-', '0']);
        let significant = digits.trim_end_matches('0');
        if significant.is_empty() {
            return Self { sign: 0, digits: "".into(), exponent: 0 };
        }
        let sign = if units.starts_with('-') { -1 } else { 1 };
        let exponent = exponent + (digits.len() - significant.len()) as i64;
        Self { sign, digits: significant.into(), exponent }
    }

    /// Returns the place of the point, counted from before the first digit.
    fn point(&self) -> i64 {
        self.exponent + self.digits.len() as i64
    }

    fn units(&self) -> BigInt {
        self.digits.parse::<BigInt>().unwrap_or_default() * self.sign
    }

    fn as_i128(&self) -> Option<i128> {
        let scale = 10_i128.checked_pow(self.exponent.try_into().ok()?)?;
        let units: i128 = if self.sign == 0 { 0 } else { self.digits.parse().ok()? };
        Some(units.checked_mul(scale)? * i128::from(self.sign))
    }

    fn into_number(self) -> Number {
        let whole = self.as_i128().and_then(|whole| whole.try_into().ok());
        Number(whole.map_or_else(|| Form::Decimal(Box::new(self)), Form::Whole))
    }
}

impl Number {
    /// The number 0.
    pub const ZERO: Self = Self(Form::Whole(0));

    pub(crate) fn of_i128(whole: i128) -> Self {
        Decimal::new(&whole.to_string(), 0).into_number()
    }

    fn decimal(&self) -> Cow<'_, Decimal> {
        match &self.0 {
            Form::Whole(whole) => Cow::Owned(Decimal::new(&whole.to_string(), 0)),
            Form::Decimal(decimal) => Cow::Borrowed(decimal),
        }
    }

    /// Returns the number if it is whole and fits the type.
    pub fn as_i64(&self) -> Option<i64> {
        if let Form::Whole(whole) = self.0 { Some(whole) } else { None }
    }
    /// Returns the number if it is whole and fits the type.
    pub fn as_i128(&self) -> Option<i128> {
        self.as_i64().map(i128::from).or_else(|| self.decimal().as_i128())
    }
    /// Returns true if the number has no fraction.
    pub fn is_whole(&self) -> bool {
        !matches!(&self.0, Form::Decimal(decimal) if decimal.exponent < 0)
    }
    /// Returns true if the number has at most [`SUM_PLACES`] digits on each side of the point.
    pub fn is_summable(&self) -> bool {
        self.is_within(SUM_PLACES)
    }
    fn is_within(&self, places: i64) -> bool {
        match &self.0 {
            Form::Whole(_) => true,
            Form::Decimal(decimal) => -places <= decimal.exponent && decimal.point() <= places,
        }
    }

    /// Returns the exact sum, if it and both numbers are [summable](Self::is_summable).
    pub fn checked_add(&self, other: &Self) -> Option<Self> {
        let sum = (self.is_summable() && other.is_summable()).then(|| self.plus(other));
        sum.filter(Self::is_summable)
    }

    /// Returns the exact sum. Each number must be summable, or a sum of such numbers.
    pub(crate) fn plus(&self, other: &Self) -> Self {
        if let Some(sum) = self.as_i64().zip(other.as_i64()).and_then(|(a, b)| a.checked_add(b)) {
            return sum.into();
        }
        let [a, b] = [self.decimal(), other.decimal()];
        let exponent = a.exponent.min(b.exponent);
        let scaled =
            |one: &Decimal| one.units() * BigInt::from(10).pow((one.exponent - exponent) as u32);
        Decimal::new(&(scaled(&a) + scaled(&b)).to_string(), exponent).into_number()
    }

    /// Returns the exact product, if it and both numbers are [summable](Self::is_summable).
    pub fn checked_mul(&self, other: &Self) -> Option<Self> {
        if let Some(product) = self.as_i64().zip(other.as_i64()).and_then(|(a, b)| a.checked_mul(b))
        {
            return Some(product.into());
        }
        let [a, b] = [self.decimal(), other.decimal()];
        let product =
            || Decimal::new(&(a.units() * b.units()).to_string(), a.exponent + b.exponent);
        let product = (self.is_summable() && other.is_summable()).then(|| product().into_number());
        product.filter(Self::is_summable)
    }

    /// Returns true if the number is `divisor` times a whole number.
    pub fn is_multiple_of(&self, divisor: &Self) -> bool {
        let [own, divisor] = [self.decimal(), divisor.decimal()];
        if own.sign == 0 || divisor.sign == 0 || own.exponent < divisor.exponent {
            return own.sign == 0;
        }
        // Zeros only bring the factors 2 and 5. The divisor has fewer than four of them a digit.
        let zeros = (own.exponent - divisor.exponent).min(4 * divisor.digits.len() as i64);
        own.units() * BigInt::from(10).pow(zeros as u32) % divisor.units() == BigInt::ZERO
    }

    /// Returns the number as JSON, with an exponent if it would need more than `zeros_max` zeros.
    pub(super) fn to_text(&self, zeros_max: i64) -> String {
        let decimal = match &self.0 {
            Form::Whole(whole) => return whole.to_string(),
            Form::Decimal(decimal) => decimal,
        };
        let Decimal { sign, digits, exponent } = &**decimal;
        let sign = if *sign < 0 { "-" } else { "" };
        let point = decimal.point();
        let zeros = |count: i64| "0".repeat(count as usize);
        if *exponent > zeros_max || -point > zeros_max {
            let (first, rest) = digits.split_at(1);
            let dot = if rest.is_empty() { "" } else { "." };
            format!("{sign}{first}{dot}{rest}e{:+}", point - 1)
        } else if *exponent >= 0 {
            format!("{sign}{digits}{}", zeros(*exponent))
        } else if point > 0 {
            let (whole, fraction) = digits.split_at(point as usize);
            format!("{sign}{whole}.{fraction}")
        } else {
            format!("{sign}0.{}{digits}", zeros(-point))
        }
    }

    /// Returns the bytes of memory that the number takes besides itself.
    pub(crate) fn bytes(&self) -> usize {
        match &self.0 {
            Form::Whole(_) => 0,
            Form::Decimal(decimal) => size_of::<Decimal>() + decimal.digits.len(),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        out.put_byte(self.as_i64().is_none().into());
        match self.as_i64() {
            Some(whole) => out.put_u64(whole as u64),
            None => out.put_slice_with_len(self.to_string().as_bytes()),
        }
    }
    pub(crate) fn decode(reader: &mut Reader) -> Result<Self, DecodeError> {
        let what = "number";
        if reader.byte(what)? == 0 {
            return Ok((reader.u64(what)? as i64).into());
        }
        reader.text(what)?.parse().map_err(|_| DecodeError::Text { what })
    }
    /// Reads a number for [`plus`](Self::plus). Damage must not give it a huge exponent.
    pub(crate) fn decode_sum(reader: &mut Reader) -> Result<Self, DecodeError> {
        let sum = Some(Self::decode(reader)?).filter(|sum| sum.is_within(2 * SUM_PLACES));
        sum.ok_or(DecodeError::Text { what: "sum" })
    }
}

impl FromStr for Number {
    type Err = BadNumber;

    fn from_str(text: &str) -> Result<Self, BadNumber> {
        if let Ok(whole) = text.parse::<i64>() {
            return Ok(whole.into());
        }
        let (units, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let (whole, fraction) = units.split_once('.').unwrap_or((units, "0"));
        let is_digits = |part: &str| !part.is_empty() && part.bytes().all(|b| b.is_ascii_digit());
        let fits = |exponent: &i64| exponent.unsigned_abs() < EXPONENT_MAX;
        let exponent = exponent.parse().ok().filter(fits).ok_or(BadNumber)?;
        if !is_digits(whole.strip_prefix('-').unwrap_or(whole)) || !is_digits(fraction) {
            return Err(BadNumber);
        }
        let decimal = Decimal::new(&[whole, fraction].concat(), exponent - fraction.len() as i64);
        // The exponent with which the number is written must fit too, so that it can be read again.
        if decimal.digits.len() > DIGITS_MAX || !fits(&(decimal.point() - 1)) {
            return Err(BadNumber);
        }
        Ok(decimal.into_number())
    }
}

impl fmt::Display for Number {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.to_text(ZEROS_MAX))
    }
}

impl Ord for Number {
    fn cmp(&self, other: &Self) -> Ordering {
        if let (Form::Whole(a), Form::Whole(b)) = (&self.0, &other.0) {
            return a.cmp(b);
        }
        let [a, b] = [self.decimal(), other.decimal()];
        let size = (a.point(), &a.digits).cmp(&(b.point(), &b.digits));
        a.sign.cmp(&b.sign).then(if a.sign < 0 { size.reverse() } else { size })
    }
}
impl PartialOrd for Number {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Neg for Number {
    type Output = Self;
    fn neg(self) -> Self {
        if let Some(whole) = self.as_i64().and_then(i64::checked_neg) {
            return whole.into();
        }
        let decimal = self.decimal().into_owned();
        Decimal { sign: -decimal.sign, ..decimal }.into_number()
    }
}

impl From<i64> for Number {
    fn from(whole: i64) -> Self {
        Self(Form::Whole(whole))
    }
}
impl Default for Number {
    fn default() -> Self {
        Self::ZERO
    }
}
