//! Makes it an error to compare text as a number.
//!
//! Every value is text, and the library takes any text for greater than any number. Its operators have no hook, so a
//! filter that rejects text is inserted after their operands.

use std::cmp::Ordering;

use minijinja::machinery::{Span, Token, tokenize};
use minijinja::value::ValueKind;
use minijinja::{Environment, Error, ErrorKind, Value};

const FILTER: &str = "_not_text";

/// Whether a test holds for the order of its operands.
type Holds = fn(Ordering) -> bool;

/// The library's tests that compare, as in `select("gt", 1)`.
const TESTS: [(&[&str], Holds); 6] = [
    (&["eq", "equalto", "=="], Ordering::is_eq),
    (&["ne", "!="], Ordering::is_ne),
    (&["lt", "lessthan", "<"], Ordering::is_lt),
    (&["le", "<="], Ordering::is_le),
    (&["gt", "greaterthan", ">"], Ordering::is_gt),
    (&["ge", ">="], Ordering::is_ge),
];

/// Adds a template in which text is no operand of `<`, `<=`, `>` or `>=`, nor of `==` or `!=` before a written number.
/// The tests of the same meaning reject text together with a number.
pub(super) fn add_template(environment: &mut Environment<'static>, name: &str, source: &str) -> Result<(), Error> {
    environment.add_filter(FILTER, |value: &Value| reject_text(value).map(|()| value.clone()));
    for (names, holds) in TESTS {
        for name in names {
            environment.add_test(*name, move |left: &Value, right: &Value| order(left, right).map(holds));
        }
    }
    // A syntax error must describe what the user wrote.
    environment.template_from_named_str(name, source)?;
    let tokens: Vec<_> = tokenize(source, false, environment.syntax().clone()).collect::<Result<_, _>>()?;
    let (mut checked, mut copied) = (String::new(), 0);
    for end in operand_ends(&tokens) {
        checked.extend([&source[copied..end], " | ", FILTER, " "]);
        copied = end;
    }
    environment.add_template_owned(name.to_owned(), checked + &source[copied..])
}

fn reject_text(value: &Value) -> Result<(), Error> {
    let message = "text is compared as a number: convert it with `| int` or `| float`. To order two texts, write \
                   `a is lt(b)`";
    if value.kind() == ValueKind::String { Err(Error::new(ErrorKind::InvalidOperation, message)) } else { Ok(()) }
}

fn order(left: &Value, right: &Value) -> Result<Ordering, Error> {
    if left.is_number() || right.is_number() {
        reject_text(left).and(reject_text(right))?;
    }
    Ok(left.cmp(right))
}

/// The ascending byte offsets at which an operand ends that must not be text. A filter there gets the operand's last
/// term, which is text if a sum is.
fn operand_ends(tokens: &[(Token<'_>, Span)]) -> Vec<usize> {
    let mut ends = Vec::new();
    for (index, (token, operator)) in tokens.iter().enumerate() {
        let right = || first_operand(&tokens[index + 1..]);
        match token {
            Token::Lt | Token::Lte | Token::Gt | Token::Gte => {
                ends.push(operator.start_offset as usize);
                ends.extend(right().last().map(|(_, last)| last.end_offset as usize));
            }
            Token::Eq | Token::Ne if right().iter().all(|(token, _)| is_numeric(token)) => {
                ends.push(operator.start_offset as usize);
            }
            _ => {}
        }
    }
    ends.sort_unstable();
    ends
}

fn is_numeric(token: &Token<'_>) -> bool {
    matches!(token, Token::Int(_) | Token::Int128(_) | Token::Float(_) | Token::Minus | Token::Plus | Token::Mul)
}

/// The tokens before the first one that binds no tighter than a comparison.
fn first_operand<'a, 's>(tokens: &'a [(Token<'s>, Span)]) -> &'a [(Token<'s>, Span)] {
    let (mut depth, mut is_name) = (0_usize, false);
    let operand = tokens.iter().take_while(|(token, _)| {
        let ends_operand = match token {
            Token::ParenClose
            | Token::BracketClose
            | Token::BraceClose
            | Token::Comma
            | Token::Colon
            | Token::Lt
            | Token::Lte
            | Token::Gt
            | Token::Gte
            | Token::Eq
            | Token::Ne
            | Token::VariableEnd
            | Token::BlockEnd => true,
            Token::Ident("and" | "or" | "not" | "in" | "if" | "else" | "recursive") => !is_name,
            _ => false,
        };
        let continues = depth > 0 || !ends_operand;
        match token {
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => depth += 1,
            Token::ParenClose | Token::BracketClose | Token::BraceClose => depth = depth.saturating_sub(1),
            _ => {}
        }
        is_name = matches!(token, Token::Dot | Token::Ident("is"));
        continues
    });
    &tokens[..operand.count()]
}
