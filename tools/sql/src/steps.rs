//! Adds the steps of a plan to an app of the engine.
//!
//! Each step with state is behind a shuffle, because nothing says in which partition a producer has put a key. The names
//! of the stores follow from the plan alone, so the same query finds its state again.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use flowstone_streams::{App, Stream, Table, Timestamp, Topic, Window, Within};

use crate::expr::eval::{MADE_BYTES_MAX, Made};
use crate::expr::sums::{Merge, merge};
use crate::expr::tree::{ColumnId, Expr};
use crate::plan::{Group, Join, JoinKind, Mode, Node, Origin, Plan, Shape, Step};
use crate::program::{Instruction, Program};
use crate::source::reader::Reader;
use crate::value::datum::{Datum, Fault, memory_bytes};
use crate::value::packing::{Key, Packed, Tuple, key_of, values_of};
use crate::value::time::{MILLISECOND, of_millis};

/// The id of a value in a row that no expression reads.
const UNNAMED: ColumnId = ColumnId::MAX;

type Rows = Stream<(), Tuple>;

/// The rows of a node, before its steps without state.
pub(crate) struct Flow {
    input: Input,
    instructions: Vec<Instruction>,
    /// The columns after the instructions.
    layout: Vec<ColumnId>,
    /// How many of the instructions come before the sessions.
    sessions_at: usize,
    totals: Vec<Total>,
    mode: Mode,
    record_bytes: Option<usize>,
    /// Makes the steps of all flows fail. The engine looks for its end only between runs of many records.
    pub(crate) is_stopped: Arc<AtomicBool>,
}

enum Input {
    Stream(Rows),
    Table(Table<Key, Tuple>),
}

/// An aggregate without groups has a row even if there is no record. The engine has none, so it is computed ahead.
pub(crate) struct Total {
    has_record: Arc<AtomicBool>,
    otherwise: Result<Vec<Tuple>, Fault>,
}

impl Total {
    /// Returns the rows that the engine has not given, once it has ended.
    pub(crate) fn missing_rows(self) -> Result<Vec<Tuple>, Fault> {
        if self.has_record.load(Ordering::Acquire) { Ok(Vec::new()) } else { self.otherwise }
    }
}

pub(crate) struct Builder<'a> {
    app: &'a App,
    plan: &'a Plan,
    grace: Duration,
    /// See [`Limits::record_bytes`](crate::Limits::record_bytes).
    record_bytes: Option<usize>,
    /// A stream is read once, because it has one event time.
    streams: BTreeMap<usize, Rows>,
    store_count: usize,
    is_stopped: Arc<AtomicBool>,
}

impl<'a> Builder<'a> {
    /// Returns the flow from which the plan's outputs are computed.
    pub(crate) fn build(app: &'a App, plan: &'a Plan, grace: Duration, record_bytes: Option<usize>) -> Flow {
        let (streams, store_count, is_stopped) = Default::default();
        let flow = Self { app, plan, grace, record_bytes, streams, store_count, is_stopped }.flow(&plan.root);
        app.call_steps("the query");
        flow
    }

    fn store(&mut self, kind: &str) -> String {
        self.store_count += 1;
        format!("{kind}-{}", self.store_count)
    }

    fn start(&self, input: Input, layout: Vec<ColumnId>) -> Flow {
        let (mode, record_bytes, is_stopped) = (self.plan.mode, self.record_bytes, self.is_stopped.clone());
        Flow {
            input,
            instructions: Vec::new(),
            layout,
            sessions_at: 0,
            totals: Vec::new(),
            mode,
            record_bytes,
            is_stopped,
        }
    }

    fn flow(&mut self, node: &Node) -> Flow {
        let mut flow = match &node.origin {
            Origin::Scan { source, first } => self.scan(*source, *first),
            Origin::Union { branches, columns } => self.union(branches, columns),
            Origin::Group(group) => self.group(group),
            Origin::Join(join) => self.join(join),
        };
        for step in &node.steps {
            match step {
                Step::Filter(expr) => flow.instructions.push(Instruction::Filter(expr.placed(&flow.layout))),
                Step::Compute(_, expr) => flow.instructions.push(Instruction::Compute(expr.placed(&flow.layout))),
                Step::Unnest(_, expr) => flow.instructions.push(Instruction::Unnest(expr.placed(&flow.layout))),
                Step::Sessions => flow.sessions_at = flow.instructions.len(),
            }
            if let Step::Compute(id, _) | Step::Unnest(id, _) = step {
                flow.layout.push(*id);
            }
        }
        flow
    }

    fn scan(&mut self, index: usize, first: ColumnId) -> Flow {
        let (app, source) = (self.app, &self.plan.sources[index]);
        let (decoded, reader) = (source.decoded(), Reader::new(source, self.record_bytes));
        let topic = Topic::raw(&source.topic).with_value_schemas();
        app.call_steps(&format!("`FROM {}`", source.name));
        let input = if source.is_table() {
            let (name, topic) = (self.store("table"), topic.with_key_schemas());
            Input::Table(match source.is_envelope == Some(true) {
                true => app.table_of_changes(&name, topic, move |record| reader.of_envelopes(&record)),
                false => app.table_of(&name, topic, move |record| reader.of_table(&record).map(Some)),
            })
        } else {
            let read = || {
                let rows = app.records(topic, move |record| reader.of_stream(&record));
                let Some(time) = decoded.iter().position(|at| source.time == Some(*at)) else { return rows };
                rows.optional_event_time(move |row| match row.0[time] {
                    Datum::Int(micros) => Some(Timestamp(micros.div_euclid(MILLISECOND))),
                    _ => None,
                })
            };
            Input::Stream(self.streams.entry(index).or_insert_with(read).clone())
        };
        self.start(input, decoded.iter().map(|at| first + at).collect())
    }

    fn union(&mut self, branches: &[(Node, Vec<Expr>)], columns: &[ColumnId]) -> Flow {
        let (mut all, mut totals) = (Vec::new(), Vec::new());
        for (node, exprs) in branches {
            let mut flow = self.flow(node);
            self.app.call_steps("`UNION ALL`");
            totals.extend(flow.totals(exprs));
            all.push(flow.stream(exprs));
        }
        let rows = all.into_iter().reduce(|all, more| all.merge(&more)).expect("a union has branches");
        Flow { totals, ..self.start(Input::Stream(rows), columns.to_vec()) }
    }

    fn group(&mut self, group: &Group) -> Flow {
        let input = self.flow(&group.input);
        self.app.call_steps(&group.described());
        let (name, count) = (self.store("groups"), group.keys.len());
        let exprs: Vec<Expr> = group.inputs().cloned().collect();
        let merges: Arc<[Merge]> = group.parts.iter().map(|(_, merge, _)| *merge).collect();
        let mut layout: Vec<_> =
            group.keys.iter().map(|(id, _)| *id).chain(group.parts.iter().map(|it| it.0)).collect();
        let key = move |row: &Tuple| key_of(&row.0[..count]);

        let sums = if input.is_table() {
            let change = |sign: i64| {
                let merges = merges.clone();
                move |sums: &mut Tuple, row: &Tuple| {
                    sums.0.resize(merges.len(), Datum::Null);
                    merge(&merges, &mut sums.0, &row.0[count..], sign);
                }
            };
            input.table(&exprs).group_by(key).aggregate(&name, change(1), change(-1))
        } else {
            let rows = match group.window.map(|window| window.shape) {
                Some(Shape::Session { gap: _ }) => input.with_session_marks(&exprs, count),
                _ => input.stream(&exprs),
            };
            let parts = rows.key_by(key).map(move |mut row| {
                row.0.drain(..count);
                row
            });
            let add = move |sums: &mut Tuple, more: Tuple| {
                merge(&merges, &mut sums.0, &more.0, 1);
                Ok::<_, std::convert::Infallible>(())
            };
            let Some(window) = group.window else { return self.groups(parts.try_reduce(&name, add), layout, count) };
            let length = |micros: i64| Duration::from_micros(micros.unsigned_abs());
            let shape = match window.shape {
                Shape::Sliding { step, size } => Window::sliding(length(size), length(step)),
                Shape::Session { gap } => Window::session(length(gap)),
            };
            let results = parts.window(shape.grace(self.grace)).try_reduce(&name, add).with_key().key_by(|_| ());
            layout.extend([window.start, window.end]);
            let rows = results.try_map(|(key, sums)| {
                let bounds = of_millis(sums.start.0).zip(of_millis(sums.end.0));
                let (start, end) = bounds.ok_or("the window is outside the years 1 to 9999")?;
                Ok::<_, &str>(Tuple(
                    values_of(&key).into_iter().chain(sums.value.0).chain([start, end].map(Datum::Int)).collect(),
                ))
            });
            return self.start(Input::Stream(rows), layout);
        };
        self.groups(sums, layout, count)
    }

    /// Returns the rows of groups without windows: their keys, and then their sums.
    fn groups(&self, sums: Table<Key, Tuple>, layout: Vec<ColumnId>, key_count: usize) -> Flow {
        let (has_record, empty) = (Arc::new(AtomicBool::new(false)), Tuple(vec![Datum::Null; layout.len()]));
        let total = (key_count == 0).then(|| Total { has_record: has_record.clone(), otherwise: Ok(vec![empty]) });
        let rows = sums.with_key().map(move |(key, sums)| {
            if key_count == 0 {
                has_record.store(true, Ordering::Release);
            }
            Tuple(values_of(&key).into_iter().chain(sums.0).collect())
        });
        Flow { totals: total.into_iter().collect(), ..self.start(Input::Table(rows), layout) }
    }

    fn join(&mut self, join: &Join) -> Flow {
        let (left, right) = (self.flow(&join.left), self.flow(&join.right));
        self.app.call_steps(&join.described());
        let name = self.store("join");
        let (left_exprs, left_layout) = left.for_join(&join.left_key, &join.kept);
        let (right_exprs, right_layout) = right.for_join(&join.right_key, &join.kept);
        let (is_left, count, right_at) = (join.is_left, join.left_key.len(), left_layout.len());
        let layout = [left_layout, right_layout].concat();
        let (width, mut condition) = (layout.len(), join.condition.as_ref().map(|condition| condition.placed(&layout)));

        let key = move |row: &Tuple| Some(&row.0[..count]).filter(|key| !key.iter().any(Datum::is_null)).map(key_of);
        let keyed = |rows: Rows, keeps_all: bool| {
            let rows = rows.filter(move |row| keeps_all || !row.0[..count].iter().any(Datum::is_null));
            rows.key_by(move |row| key(row).unwrap_or_else(Key::unmatched))
        };
        let pair = move |mut row: Tuple, partner: Option<&Tuple>| {
            row.0.extend_from_slice(partner.map_or(&[], |partner| &partner.0));
            row.0.resize(width, Datum::Null);
            row
        };
        let input = match join.kind {
            JoinKind::Lookup => {
                let rows = keyed(left.stream(&left_exprs), is_left).named(&name);
                let found =
                    move |row, partner: Option<&Tuple>| (is_left || partner.is_some()).then(|| pair(row, partner));
                Input::Stream(rows.lookup_newest(&right.table(&right_exprs), found).flat_map(|row| row).key_by(|_| ()))
            }
            JoinKind::Tables => {
                let (left, right) = (left.table(&left_exprs), right.table(&right_exprs));
                Input::Table(match is_left {
                    true => left.left_join_by(&name, &right, key, move |row, partner| pair(row.clone(), partner)),
                    false => left.join_by(&name, &right, key, move |row, partner| pair(row.clone(), Some(partner))),
                })
            }
            JoinKind::Within { from, to } => {
                let packed = |rows: Rows, keeps_all: bool| keyed(rows, keeps_all).map(|row| Packed::of(&row));
                let (left, right) =
                    (packed(left.stream(&left_exprs), is_left), packed(right.stream(&right_exprs), false));
                let (within, condition) = (Within::between(from, to).grace(self.grace), condition.take());
                let made_bytes_max = self.record_bytes.unwrap_or(MADE_BYTES_MAX);
                let checked = move |row: &Packed, partner: Option<&Packed>| -> Result<Option<Tuple>, Fault> {
                    let mut values = Vec::with_capacity(width);
                    std::iter::once(row).chain(partner).try_for_each(|side| side.unpack_onto(&mut values))?;
                    values.resize(width, Datum::Null);
                    let holds = match condition.as_ref().filter(|_| partner.is_some()) {
                        Some(condition) => condition.holds(&values, &Made::up_to(made_bytes_max))?,
                        None => true,
                    };
                    Ok(holds.then_some(Tuple(values)))
                };
                let matched = move |row: &Packed, partner: Option<&Packed>| checked(row, partner).transpose();
                let pairs = match is_left {
                    true => left.left_join_if(&name, &right, within, matched),
                    false => left.join_if(&name, &right, within, move |row, partner| matched(row, Some(partner))),
                };
                Input::Stream(pairs.try_map(|pair| pair).key_by(|_| ()))
            }
        };
        let check = |condition| {
            if is_left { Instruction::Unmatch(right_at, condition) } else { Instruction::Filter(condition) }
        };
        Flow { instructions: condition.into_iter().map(check).collect(), ..self.start(input, layout) }
    }
}

impl Flow {
    /// Returns whether the rows change by their keys. A query that runs once takes only their final values.
    pub(crate) fn is_table(&self) -> bool {
        matches!(self.input, Input::Table(_)) && self.mode != Mode::Once
    }

    fn program(&self, exprs: &[Expr]) -> Program {
        self.program_of(&self.instructions, exprs.iter().map(|expr| expr.placed(&self.layout)).collect())
    }

    fn program_of(&self, instructions: &[Instruction], outputs: Vec<Expr>) -> Program {
        Program::new(instructions.to_vec(), outputs, self.record_bytes.unwrap_or(MADE_BYTES_MAX))
    }

    /// Returns the totals in this flow, with `exprs` computed for their rows.
    pub(crate) fn totals(&mut self, exprs: &[Expr]) -> Vec<Total> {
        let program = self.program(exprs);
        let run = |rows: Vec<Tuple>| {
            let results: Result<Vec<_>, Fault> = rows.into_iter().map(|row| program.run(row)).collect();
            Ok(results?.into_iter().flatten().collect())
        };
        self.totals.drain(..).map(|total| Total { otherwise: total.otherwise.and_then(run), ..total }).collect()
    }

    /// Returns a stream of `exprs`.
    pub(crate) fn stream(&self, exprs: &[Expr]) -> Rows {
        self.stream_of(self.program(exprs))
    }

    fn stream_of(&self, program: Program) -> Rows {
        let rows = match &self.input {
            Input::Stream(rows) => rows.clone(),
            Input::Table(table) => table.at_end().key_by(|_| ()),
        };
        let is_stopped = self.is_stopped.clone();
        rows.try_map(move |row| match is_stopped.load(Ordering::Relaxed) {
            true => Err("the query was stopped".to_owned()),
            false => program.run(row),
        })
        .flat_map(|results| results)
        .weigh(self.record_bytes.map_or(usize::MAX, |bytes| bytes.saturating_mul(2)), |row| memory_bytes(&row.0))
    }

    /// Also returns a row that adds nothing for each row of the sessions, if a step may drop that. In SQL, `WHERE` comes
    /// after the sessions, so a dropped row still holds its session together.
    fn with_session_marks(&self, exprs: &[Expr], key_count: usize) -> Rows {
        let (before, after) = self.instructions.split_at(self.sessions_at);
        if !self.program_of(after, Vec::new()).can_drop() {
            return self.stream(exprs);
        }
        let (keys, parts) = exprs.split_at(key_count);
        let nothing = parts.iter().map(|part| Expr::null(part.kind.clone()));
        let marks = keys.iter().map(|key| key.placed(&self.layout)).chain(nothing).collect();
        self.stream(exprs).merge(&self.stream_of(self.program_of(before, marks)))
    }

    /// Returns a table of `exprs`, in which a row that has failed is its fault.
    pub(crate) fn outcomes(&self, exprs: &[Expr]) -> Table<Key, Result<Option<Tuple>, Fault>> {
        let Input::Table(table) = &self.input else { unreachable!("the binder has found a table") };
        let program = self.program(exprs);
        let (can_drop, outcomes) = (program.can_drop(), table.map(move |row| program.run_once(row)));
        if can_drop { outcomes.filter(|outcome| *outcome != Ok(None)) } else { outcomes }
    }

    /// Returns a table of `exprs`. A row that fails is a bad record, and counts as absent.
    pub(crate) fn table(&self, exprs: &[Expr]) -> Table<Key, Tuple> {
        let mut outcomes = self.outcomes(exprs);
        if self.program(exprs).can_fail() {
            let each = if self.mode == Mode::Once { outcomes.at_end() } else { outcomes.changes() };
            let _ = each.try_map(|outcome| outcome.map(drop));
            outcomes = outcomes.filter(Result::is_ok);
        }
        outcomes.map(|outcome| outcome.ok().flatten().unwrap_or_default())
    }

    /// Returns what one side brings to a join, and the ids of that: its key, and then the columns that are read later.
    fn for_join(&self, key: &[Expr], kept: &BTreeSet<ColumnId>) -> (Vec<Expr>, Vec<ColumnId>) {
        let ids: Vec<_> = self.layout.iter().copied().filter(|id| kept.contains(id)).collect();
        let columns = ids.iter().map(|id| Expr::column(*id, crate::value::types::Type::Null));
        (key.iter().cloned().chain(columns).collect(), [vec![UNNAMED; key.len()], ids].concat())
    }
}
