//! Spreads the tokens of a record over the leaves of a file. That cannot fail, so no row is ever half written.

use std::ops::Range;
use std::slice::Iter;

use flowstone_schemas::typed::{Token, Tokens};

use crate::evolution::Binding;
use crate::layout::{FIXED_LEAVES, Layout, Place};
use crate::leaf::{Cell, Leaf};
use crate::types::Kind;

/// Where the tokens of one value go.
#[derive(Debug)]
pub(crate) struct Plan {
    place: Place,
    children: Vec<Plan>,
    /// The leaves of a struct for which the record's schema has no field.
    absent: Vec<usize>,
}

impl Plan {
    /// Returns the plan for a struct whose members are the table's top-level columns.
    pub(crate) fn of_row(layout: &Layout, bindings: &[Binding]) -> Self {
        let leaves = FIXED_LEAVES..layout.leaves.len();
        Self::new(layout, Place { kind: Kind::Struct, parent: None, defined: 0, repeated: 0, leaves }, bindings)
    }

    fn new(layout: &Layout, place: Place, bindings: &[Binding]) -> Self {
        let children: Vec<_> =
            bindings.iter().map(|it| Self::new(layout, layout.places[&it.id].clone(), &it.children)).collect();
        let is_absent = |leaf: &usize| children.iter().all(|it| !it.place.leaves.contains(leaf));
        Self { absent: place.leaves.clone().filter(is_absent).collect(), place, children }
    }

    /// Returns the largest number of leaves in which one item of a list or map makes an entry.
    pub(crate) fn item_width(&self) -> usize {
        match self.place.kind {
            Kind::List | Kind::Map => self.place.leaves.len(),
            _ => self.children.iter().map(Self::item_width).max().unwrap_or(0),
        }
    }

    pub(crate) fn write(&self, tokens: &Tokens, leaves: &mut [Leaf]) {
        self.value(&mut tokens.list.iter(), &tokens.bytes, leaves, 0);
    }

    fn value(&self, tokens: &mut Iter<'_, Token>, bytes: &[u8], leaves: &mut [Leaf], repetition: i16) {
        let Place { kind, defined, repeated, leaves: ref own, .. } = self.place;
        let cell = match tokens.next().expect("the tokens follow their shape") {
            Token::Integer(it) => Cell::Integer(*it),
            Token::Fraction(it) => Cell::Fraction(*it),
            Token::Decimal(it) => Cell::Decimal(*it),
            Token::Bytes(range) => Cell::Bytes(&bytes[range.clone()]),
            Token::Null => return fill(leaves, own.clone(), (defined - 1).max(0), repetition),
            Token::Group(0) => return fill(leaves, own.clone(), defined, repetition),
            Token::Group(count) => {
                self.absent.iter().for_each(|leaf| leaves[*leaf].push_levels(defined, repetition));
                for index in 0..if kind == Kind::Struct { 1 } else { *count } {
                    let repetition = if index == 0 { repetition } else { repeated + 1 };
                    self.children.iter().for_each(|child| child.value(tokens, bytes, leaves, repetition));
                }
                return;
            }
        };
        leaves[own.start].push(Some(cell), repetition);
    }
}

/// Appends an entry without a value to each leaf in `range`.
pub(crate) fn fill(leaves: &mut [Leaf], range: Range<usize>, definition: i16, repetition: i16) {
    leaves[range].iter_mut().for_each(|leaf| leaf.push_levels(definition, repetition));
}
