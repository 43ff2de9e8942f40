//! Spreads the tokens of a record over the leaves of a file. That cannot fail, so no row is ever half written.

use std::ops::Range;
use std::slice::Iter;

use flowstone_schemas::typed::{Token, Tokens};

use crate::evolution::Binding;
use crate::layout::{Layout, Place};
use crate::leaf::{Cell, Leaf};
use crate::types::Kind;

/// Where the tokens of one value go.
#[derive(Debug)]
struct Plan {
    place: Place,
    children: Vec<Plan>,
    /// The leaves of a struct for which the record's schema has no field.
    absent: Vec<usize>,
}

/// Where the tokens of a key or of a value go: those of a struct whose members are top-level columns.
#[derive(Debug)]
pub(crate) struct TopPlan {
    members: Vec<Plan>,
    /// The leaves for which the record's schema has no field.
    absent: Vec<usize>,
}

impl TopPlan {
    /// `own` are the leaves of all columns of keys, or of all columns of values.
    pub(crate) fn new(layout: &Layout, bindings: &[Binding], own: &[usize]) -> Self {
        let members = Plan::all(layout, bindings);
        Self { absent: absent(&members, own.iter().copied()), members }
    }

    /// Returns the largest number of leaves in which one item of a list or map makes an entry.
    pub(crate) fn item_width(&self) -> usize {
        self.members.iter().map(Plan::item_width).max().unwrap_or(0)
    }

    /// The first token is that of the struct.
    pub(crate) fn write(&self, tokens: &Tokens, leaves: &mut [Leaf]) {
        self.absent.iter().for_each(|leaf| leaves[*leaf].push_levels(0, 0));
        let mut rest = tokens.list[1..].iter();
        for member in &self.members {
            member.value(&mut rest, &tokens.bytes, leaves, 0);
        }
    }
}

impl Plan {
    fn all(layout: &Layout, bindings: &[Binding]) -> Vec<Self> {
        bindings.iter().map(|binding| Self::new(layout, binding)).collect()
    }

    fn new(layout: &Layout, binding: &Binding) -> Self {
        let place = layout.places[&binding.id].clone();
        let children = Self::all(layout, &binding.children);
        Self { absent: absent(&children, place.leaves.clone()), place, children }
    }

    fn item_width(&self) -> usize {
        match self.place.kind {
            Kind::List | Kind::Map => self.place.leaves.len(),
            _ => self.children.iter().map(Self::item_width).max().unwrap_or(0),
        }
    }

    #[inline(always)]
    fn value(&self, tokens: &mut Iter<'_, Token>, bytes: &[u8], leaves: &mut [Leaf], repetition: i16) {
        let Place { defined, leaves: ref own, .. } = self.place;
        // With a call for each kind of cell, the leaf need not look at the kind again.
        match tokens.next().expect("the tokens follow their shape") {
            Token::Integer(number) => leaves[own.start].push(Some(Cell::Integer(*number)), repetition),
            Token::Fraction(number) => leaves[own.start].push(Some(Cell::Fraction(*number)), repetition),
            Token::Decimal(number) => leaves[own.start].push(Some(Cell::Decimal(*number)), repetition),
            Token::Bytes(range) => leaves[own.start].push(Some(Cell::Bytes(&bytes[range.clone()])), repetition),
            Token::Null => fill(leaves, own.clone(), (defined - 1).max(0), repetition),
            Token::Group(0) => fill(leaves, own.clone(), defined, repetition),
            Token::Group(count) => self.group(*count, tokens, bytes, leaves, repetition),
        }
    }

    fn group(&self, count: usize, tokens: &mut Iter<'_, Token>, bytes: &[u8], leaves: &mut [Leaf], repetition: i16) {
        let Place { kind, defined, repeated, .. } = self.place;
        self.absent.iter().for_each(|leaf| leaves[*leaf].push_levels(defined, repetition));
        for index in 0..if kind == Kind::Struct { 1 } else { count } {
            let repetition = if index == 0 { repetition } else { repeated + 1 };
            self.children.iter().for_each(|child| child.value(tokens, bytes, leaves, repetition));
        }
    }
}

/// Returns the `leaves` that none of the `plans` fills.
fn absent(plans: &[Plan], leaves: impl Iterator<Item = usize>) -> Vec<usize> {
    leaves.filter(|leaf| plans.iter().all(|plan| !plan.place.leaves.contains(leaf))).collect()
}

/// Appends an entry without a value to each leaf in `range`.
pub(crate) fn fill(leaves: &mut [Leaf], range: Range<usize>, definition: i16, repetition: i16) {
    leaves[range].iter_mut().for_each(|leaf| leaf.push_levels(definition, repetition));
}
