//! How the parts of aggregates merge. No merge can fail, and no order of merges changes the result.
//!
//! An exact number of more than 64 bits is added as two halves, so only the final sum can overflow. A float is added
//! without rounding, as *limbs*: pairs of a place and an integer, which counts units of 2 to the power of
//! `32 * place - 1074`. So a row that leaves a table's group takes back exactly what it has added, even a NaN.

use std::cmp::Ordering;

use crate::value::datum::Datum;

const LIMB_BITS: i64 = 32;
/// The exponent of the least float.
const EXPONENT_MIN: i64 = -1074;
/// The number of places that a sum of finite floats can reach. The next three count the floats that are not finite.
const PLACES: usize = 72;
const NAN: usize = PLACES;
const INFINITY: usize = PLACES + 1;
const MINUS_INFINITY: usize = PLACES + 2;

/// How two values of one part of an aggregate become one. Null is the neutral value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Merge {
    Add,
    /// Keeps the value that compares so with the other.
    Keep(Ordering),
}

/// Merges the parts of `more` into `parts`. With a `sign` of -1, it takes them out again, which only sums allow.
#[inline]
pub(crate) fn merge(merges: &[Merge], parts: &mut [Datum], more: &[Datum], sign: i64) {
    for ((merge, part), more) in merges.iter().zip(parts).zip(more) {
        match (merge, part, more) {
            (_, _, Datum::Null) => {}
            (_, part @ Datum::Null, _) => part.clone_from(more),
            (Merge::Add, Datum::Int(sum), Datum::Int(more)) => *sum += sign * more,
            (Merge::Add, Datum::Wide(sum), Datum::Wide(more)) => *sum += i128::from(sign) * more,
            (Merge::Add, Datum::List(sum), Datum::List(more)) => add_limbs(sum, more, sign),
            (Merge::Add, part, _) => unreachable!("{more:?} cannot be added to {part:?}"),
            (Merge::Keep(wanted), part, _) => {
                assert!(sign > 0, "a least or greatest value cannot be taken back");
                if more.compare(part) == *wanted {
                    part.clone_from(more);
                }
            }
        }
    }
}

pub(super) fn to_limbs(number: f64) -> Vec<Datum> {
    let (place, units) = if number.is_finite() {
        let (bits, fraction_bits) = (number.abs().to_bits(), f64::MANTISSA_DIGITS - 1);
        let exponent = (bits >> fraction_bits).saturating_sub(1);
        let units = i128::from(bits - (exponent << fraction_bits)) << (exponent as i64 % LIMB_BITS);
        ((exponent as i64 / LIMB_BITS) as usize, if number < 0.0 { -units } else { units })
    } else if number.is_nan() {
        (NAN, 1)
    } else {
        (if number > 0.0 { INFINITY } else { MINUS_INFINITY }, 1)
    };
    vec![Datum::Int(place as i64), Datum::Wide(units)]
}

fn add_limbs(sum: &mut Vec<Datum>, more: &[Datum], sign: i64) {
    for [place, units] in more.as_chunks().0 {
        let units = i128::from(sign) * units.exact().unwrap_or(0);
        match sum.as_chunks_mut().0.iter_mut().find(|[own, _]| own == place) {
            Some([_, Datum::Wide(own)]) => *own += units,
            _ => sum.extend([place.clone(), Datum::Wide(units)]),
        }
    }
}

pub(super) fn from_limbs(limbs: &[Datum]) -> f64 {
    let mut places = [0_i128; MINUS_INFINITY + 1];
    for [place, units] in limbs.as_chunks().0 {
        places[place.exact().unwrap_or(0) as usize] = units.exact().unwrap_or(0);
    }
    match [NAN, INFINITY, MINUS_INFINITY].map(|place| places[place] > 0) {
        [false, false, false] => {}
        [false, true, false] => return f64::INFINITY,
        [false, false, true] => return f64::NEG_INFINITY,
        _ => return f64::NAN,
    }
    // Afterwards each place has at most half a unit of the next, so the highest ones decide.
    for place in 0..PLACES - 1 {
        let carry = (places[place] + (1 << (LIMB_BITS - 1))) >> LIMB_BITS;
        places[place] -= carry << LIMB_BITS;
        places[place + 1] += carry;
    }
    let highest = places[..PLACES].iter().rposition(|units| *units != 0).unwrap_or(0);
    let lowest = highest.saturating_sub(2);
    let units = places[lowest..=highest].iter().rfold(0, |sum, units| (sum << LIMB_BITS) + units);
    let rest = places[..lowest].iter().rfind(|units| **units != 0).map_or(0, |units| units.signum());
    // The power is applied in halves, because it may be no float itself.
    let exponent = (lowest as i64 * LIMB_BITS + EXPONENT_MIN - 2) as i32;
    (4 * units + rest) as f64 * 2_f64.powi(exponent / 2) * 2_f64.powi(exponent - exponent / 2)
}
