//! Parses a text into its declarations and its query, within limits that keep the tree small.

use sqlparser::ast::helpers::stmt_create_table::CreateTableBuilder;
use sqlparser::ast::{self, ArrayElemTypeDef, DataType, ExactNumberInfo, Ident, ObjectName, Spanned, TimezoneInfo};
use sqlparser::dialect::DuckDbDialect;
use sqlparser::keywords::Keyword;
use sqlparser::parser::{Parser, ParserError};
use sqlparser::tokenizer::{Location, Span, Token, TokenWithSpan, Tokenizer};

use crate::error::{Refusal, refuse};
use crate::value::datum::shortened;
use crate::value::types::{Column, DIGITS_MAX, Type, position};

/// Most bytes of a query's text.
pub const TEXT_BYTES_MAX: usize = 64 << 10;
/// Most words and signs. A chain of operators makes a tree as deep as it is long.
const TOKENS_MAX: usize = 10_000;
/// Most bytes of a name. Each column has a copy of its table's.
const NAME_BYTES_MAX: usize = 255;
/// The stack on which such a tree can be parsed, bound and dropped. Only the part that is used takes memory.
pub(crate) const STACK_BYTES: usize = TOKENS_MAX * (16 << 10);
/// Most levels of the parser's own recursion.
const NESTING_MAX: usize = 50;
/// Most lists and structs inside each other.
const TYPE_DEPTH_MAX: usize = 40;

/// What a refusal suggests if no query of this language can do the same.
pub(crate) const USE_DUCKDB: &str =
    "for such analytics, keep a table with `flowstone table run`, and query it with DuckDB";

pub(crate) struct Script {
    pub(crate) declarations: Vec<Declaration>,
    pub(crate) query: ast::Query,
    /// The first word of the query.
    pub(crate) start: Span,
    /// The query without comments, and with the same spaces and case of keywords however it was written.
    pub(crate) normal_form: String,
}

/// A `CREATE TABLE`, or the bare name of a topic.
#[derive(Clone, Debug)]
pub(crate) struct Declaration {
    pub(crate) name: String,
    pub(crate) topic: String,
    /// `None` if they come from the topic.
    pub(crate) columns: Option<Vec<Column>>,
    pub(crate) key: Vec<Ident>,
    /// Whether the records are Debezium's envelopes; `None` if the text does not say.
    pub(crate) is_envelope: Option<bool>,
    /// Whether the text has only the topic's name.
    pub(crate) is_bare: bool,
    pub(crate) span: Span,
}

impl Declaration {
    pub(crate) fn of_topic(name: &str, span: Span) -> Self {
        let (name, topic) = (name.to_owned(), name.to_owned());
        Self { name, topic, columns: None, key: Vec::new(), is_envelope: None, is_bare: true, span }
    }
}

pub(crate) fn parse(text: &str) -> Result<Script, Refusal> {
    if text.len() > TEXT_BYTES_MAX {
        return refuse(Span::empty(), format!("the text has {} bytes, and {TEXT_BYTES_MAX} is the limit", text.len()));
    }
    let tokens = tokens(text)?;
    if let Some(token) = tokens.get(TOKENS_MAX) {
        return refuse(token.span, format!("the text has more than {TOKENS_MAX} words and signs"));
    }
    let is_long = |it: &&TokenWithSpan| matches!(&it.token, Token::Word(word) if word.value.len() > NAME_BYTES_MAX);
    if let Some(token) = tokens.iter().find(is_long) {
        return refuse(token.span, format!("a name has at most {NAME_BYTES_MAX} bytes; write a text in single quotes"));
    }
    let (mut declarations, mut statements) = (Vec::new(), statements(&tokens));
    while let Some(tokens) = statements.next() {
        let start = tokens[0].span;
        match statement(tokens)? {
            ast::Statement::CreateTable(table) => declare(&table, &mut declarations).map_err(|it| it.within(start))?,
            ast::Statement::Query(query) => {
                if let Some(more) = statements.next() {
                    return refuse(more[0].span, "a text has one query, at its end; run the others by themselves");
                }
                let normal_form = tokens.iter().map(normal_form).collect::<Vec<_>>().join(" ");
                return Ok(Script { declarations, query: *query, start, normal_form });
            }
            _ => {
                return refuse(
                    start,
                    "only `CREATE TABLE` and `SELECT` are supported; to write results to a topic, put the query in a pipe",
                );
            }
        }
    }
    refuse(tokens.last().map_or(Span::empty(), |last| last.span), "the text has no query; end it with a `SELECT`")
}

/// Parses the declarations that an earlier compilation has printed.
pub(crate) fn parse_stored(text: &str) -> Result<Vec<Declaration>, Refusal> {
    let mut declarations = Vec::new();
    for tokens in statements(&tokens(text)?) {
        match statement(tokens)? {
            ast::Statement::CreateTable(table) => declare(&table, &mut declarations)?,
            _ => return refuse(tokens[0].span, "it is no `CREATE TABLE`"),
        }
    }
    Ok(declarations)
}

fn tokens(text: &str) -> Result<Vec<TokenWithSpan>, Refusal> {
    match Tokenizer::new(&DuckDbDialect {}, text).tokenize_with_location() {
        Ok(mut tokens) => {
            tokens.retain_mut(|it| {
                // The parser takes this for a keyword of other databases. In DuckDB it is a name.
                if let Token::Word(word) = &mut it.token
                    && word.keyword == Keyword::TOP
                {
                    word.keyword = Keyword::NoKeyword;
                }
                !matches!(it.token, Token::Whitespace(_))
            });
            Ok(tokens)
        }
        Err(error) => refuse(Span::new(error.location, error.location), format!("syntax error: {}", error.message)),
    }
}

fn statements(tokens: &[TokenWithSpan]) -> impl Iterator<Item = &[TokenWithSpan]> {
    tokens.split(|it| it.token == Token::SemiColon).filter(|tokens| !tokens.is_empty())
}

fn statement(tokens: &[TokenWithSpan]) -> Result<ast::Statement, Refusal> {
    let parser = Parser::new(&DuckDbDialect {}).with_recursion_limit(NESTING_MAX);
    let mut parser = parser.with_tokens_with_locations(tokens.to_vec());
    let parsed = parser.parse_statement().and_then(|statement| match parser.peek_token() {
        next if next.token == Token::EOF => Ok(statement),
        next => parser.expected("the end of the statement", next),
    });
    let message = match parsed {
        Ok(statement) => return Ok(statement),
        Err(ParserError::ParserError(message) | ParserError::TokenizerError(message)) => message,
        Err(ParserError::RecursionLimitExceeded) => {
            return refuse(tokens[0].span, "the statement is nested too deeply; name its parts with `WITH`");
        }
    };
    // The parser tells the place only in its message. Without one, it has reached the end.
    let located = message.rsplit_once(" at Line: ").and_then(|(reason, place)| {
        let (line, column) = place.split_once(", Column: ")?;
        let start = Location::new(line.parse().ok()?, column.parse().ok()?);
        Some((reason, tokens.iter().find(|it| it.span.start == start)?.span))
    });
    let (reason, span) = located.unwrap_or((&message, tokens[tokens.len() - 1].span));
    refuse(span, format!("syntax error: {}", reason.replace("Expected:", "expected").replace("found:", "found")))
}

fn normal_form(token: &TokenWithSpan) -> String {
    match &token.token {
        // Which words are keywords changes with the parser's version, so only these lose their case.
        Token::Word(word)
            if matches!(
                word.keyword,
                Keyword::SELECT | Keyword::FROM | Keyword::WHERE | Keyword::GROUP | Keyword::BY
            ) =>
        {
            word.to_string().to_ascii_uppercase()
        }
        Token::SingleQuotedString(text) => format!("'{}'", text.replace('\'', "''")),
        other => other.to_string(),
    }
}

/// Returns a name whose parts are joined by dots, as those of topics are.
pub(crate) fn dotted(name: &ObjectName) -> Result<String, Refusal> {
    let parts: Option<Vec<_>> = name.0.iter().map(|part| Some(part.as_ident()?.value.as_str())).collect();
    parts.map_or_else(|| refuse(name.span(), "this is no name"), |parts| Ok(parts.join(".")))
}

/// Refuses the first of these clauses that is there. Each comes with its name, and with what works instead.
pub(crate) fn refuse_clauses(span: Span, clauses: &[(bool, &str, &str)]) -> Result<(), Refusal> {
    match clauses.iter().find(|(is_there, _, _)| *is_there) {
        Some((_, name, instead)) => refuse(span, format!("{name} is not supported; {instead}")),
        None => Ok(()),
    }
}

fn declare(table: &ast::CreateTable, declarations: &mut Vec<Declaration>) -> Result<(), Refusal> {
    let (name, span) = (dotted(&table.name)?, table.name.span());
    // The node has 60 fields. This comparison finds each clause that would be ignored, also one that the parser gains.
    let plain = CreateTableBuilder::new(table.name.clone()).columns(table.columns.clone());
    if plain.constraints(table.constraints.clone()).table_options(table.table_options.clone()).build() != *table {
        return refuse(span, "`CREATE TABLE` only describes a topic: give columns, a `PRIMARY KEY` and `WITH (...)`");
    }
    if declarations.iter().any(|earlier| earlier.name.eq_ignore_ascii_case(&name)) {
        return refuse(span, format!("`{name}` is declared twice"));
    }

    let (mut declaration, mut keys, mut columns) = (Declaration::of_topic(&name, span), Vec::new(), Vec::new());
    for ast::ColumnDef { name, data_type, options } in &table.columns {
        add_column(&mut columns, name, data_type, 0)?;
        for ast::ColumnOptionDef { name: _, option } in options {
            match option {
                ast::ColumnOption::Null => {}
                ast::ColumnOption::PrimaryKey(key) => keys.push(key_columns(key).map(|_| vec![name.clone()])?),
                _ => {
                    return refuse(
                        name.span,
                        format!("`{}` is not supported; leave it out", shortened(&option.to_string())),
                    );
                }
            }
        }
    }
    for constraint in &table.constraints {
        match constraint {
            ast::TableConstraint::PrimaryKey(key) => keys.push(key_columns(key)?),
            _ => return refuse(constraint.span(), "the only constraint is `PRIMARY KEY`; leave this one out"),
        }
    }
    declaration.key = keys.pop().unwrap_or_default();
    if !keys.is_empty() {
        return refuse(span, "a table has one primary key; for several columns, write `PRIMARY KEY (a, b)`");
    }
    declaration.columns = Some(columns).filter(|columns| !columns.is_empty());
    match &table.table_options {
        ast::CreateTableOptions::None => {}
        ast::CreateTableOptions::With(options) => options.iter().try_for_each(|it| set_option(&mut declaration, it))?,
        _ => return refuse(span, "write options as `WITH (topic = 'NAME')`"),
    }
    declarations.push(Declaration { is_bare: false, ..declaration });
    Ok(())
}

fn key_columns(key: &ast::PrimaryKeyConstraint) -> Result<Vec<Ident>, Refusal> {
    let ast::PrimaryKeyConstraint { name: _, index_name, index_type, columns, include, index_options, characteristics } =
        key;
    let name_of = |ast::IndexColumn { column, operator_class }: &ast::IndexColumn| match column {
        ast::OrderByExpr { expr: ast::Expr::Identifier(name), options: _, with_fill: None }
            if operator_class.is_none() =>
        {
            Some(name.clone())
        }
        _ => None,
    };
    let is_plain = (index_name.is_none() && index_type.is_none() && characteristics.is_none())
        && (include.is_empty() && index_options.is_empty());
    let names = columns.iter().map(name_of).collect::<Option<_>>().filter(|_| is_plain);
    names.map_or_else(|| refuse(key.span(), "a primary key is only a list of columns"), Ok)
}

fn set_option(declaration: &mut Declaration, option: &ast::SqlOption) -> Result<(), Refusal> {
    if let ast::SqlOption::KeyValue { key, value: ast::Expr::Value(value) } = option
        && let ast::Value::SingleQuotedString(value) = &value.value
    {
        match (dotted(key)?.to_ascii_lowercase().as_str(), value.to_ascii_lowercase().as_str()) {
            ("topic", _) => value.clone_into(&mut declaration.topic),
            ("format", format @ ("debezium" | "plain")) => declaration.is_envelope = Some(format == "debezium"),
            _ => {
                return refuse(
                    option.span(),
                    "the options are `topic = 'NAME'`, and `format = 'debezium'` or `'plain'`",
                );
            }
        }
        return Ok(());
    }
    refuse(option.span(), "write an option as `topic = 'NAME'`")
}

fn add_column(columns: &mut Vec<Column>, name: &Ident, kind: &DataType, depth: usize) -> Result<(), Refusal> {
    if position(columns, &name.value).is_some_and(|index| columns[index].name == name.value) {
        return refuse(name.span, format!("`{}` is declared twice", name.value));
    }
    columns.push(Column::new(&name.value, nested_type(kind, depth).map_err(|refusal| refusal.within(name.span))?));
    Ok(())
}

pub(crate) fn type_of(kind: &DataType) -> Result<Type, Refusal> {
    nested_type(kind, 0)
}

fn nested_type(kind: &DataType, depth: usize) -> Result<Type, Refusal> {
    Ok(match kind {
        _ if depth > TYPE_DEPTH_MAX => {
            return refuse(Span::empty(), "the type is nested too deeply; declare it as JSON");
        }
        DataType::Bool | DataType::Boolean => Type::Boolean,
        DataType::Int(None) | DataType::Int4(None) | DataType::Integer(None) => Type::Integer,
        DataType::BigInt(None) | DataType::Int8(None) => Type::BigInt,
        DataType::HugeInt => Type::HugeInt,
        DataType::Double(ExactNumberInfo::None) | DataType::DoublePrecision | DataType::Float8 => Type::Double,
        DataType::Decimal(digits) | DataType::Numeric(digits) => {
            let (precision, scale) = match *digits {
                ExactNumberInfo::None => (18, 3),
                ExactNumberInfo::Precision(precision) => (precision, 0),
                ExactNumberInfo::PrecisionAndScale(precision, scale) => (precision, scale),
            };
            if !(1..=u64::from(DIGITS_MAX)).contains(&precision) || !(0..=precision as i64).contains(&scale) {
                return refuse(Span::empty(), "a decimal has 1 to 38 digits, and at most as many after the point");
            }
            Type::Decimal { precision: precision as u8, scale: scale as u8 }
        }
        // DuckDB ignores a length too.
        DataType::Text | DataType::Varchar(_) | DataType::String(None) => Type::Text,
        DataType::JSON => Type::Json,
        DataType::Timestamp(None, TimezoneInfo::None | TimezoneInfo::WithoutTimeZone) => Type::Timestamp,
        DataType::Array(ArrayElemTypeDef::SquareBracket(item, None)) => {
            Type::List(Box::new(nested_type(item, depth + 1)?))
        }
        DataType::Struct(fields, _) if !fields.is_empty() => {
            let mut columns = Vec::new();
            for ast::StructField { field_name, field_type, options } in fields {
                match field_name.as_ref().filter(|_| options.is_none()) {
                    Some(name) => add_column(&mut columns, name, field_type, depth + 1)?,
                    None => return refuse(Span::empty(), "write a struct as `STRUCT(name TEXT, age BIGINT)`"),
                }
            }
            Type::Struct(columns)
        }
        _ => {
            return refuse(
                Span::empty(),
                format!(
                    "the type {} is not supported; use BOOLEAN, INTEGER, BIGINT, HUGEINT, DOUBLE, DECIMAL(18,2), TEXT, \
                     JSON, TIMESTAMP, a list such as TEXT[], or STRUCT(name TEXT)",
                    shortened(&kind.to_string())
                ),
            );
        }
    })
}
