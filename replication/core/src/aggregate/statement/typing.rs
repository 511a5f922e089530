//! Finds expressions that fail on every event, because their operands can never have the kinds that they need.

use super::{Comparison, Expr, Function, Statement, Verb};

const NUMBER: &str = "a number";
const BOOLEAN: &str = "a boolean";
const TEXT: &str = "text";

impl Statement {
    /// Returns the reason why an expression of the statement can never be evaluated, if there is one.
    pub(in crate::aggregate) fn mistake(&self, is_of_counter: bool) -> Option<String> {
        let wanted = match self.verb {
            Verb::Plus | Verb::Minus => Some(NUMBER),
            Verb::Merge => Some("an object"),
            _ => is_of_counter.then_some(NUMBER),
        };
        let check = || {
            self.key.iter().try_for_each(|key| key.kind().map(drop))?;
            let check =
                |one: &Expr| wanted.map_or_else(|| one.kind().map(drop), |kind| one.needs(kind));
            self.argument.iter().try_for_each(check)?;
            self.when.iter().try_for_each(|when| when.needs(BOOLEAN))
        };
        check().err()
    }
}

impl Expr {
    /// Returns the kind of its values, unless that depends on the event.
    fn kind(&self) -> Result<Option<&'static str>, String> {
        let all_need = |sides: &[Self], kind| {
            sides.iter().try_for_each(|side| side.needs(kind)).map(|()| Some(kind))
        };
        match self {
            Self::Constant(value) => Ok(Some(value.kind())),
            Self::Path(_) | Self::Field { .. } => Ok(None),
            Self::Exists(_) => Ok(Some(BOOLEAN)),
            Self::Stream | Self::Type | Self::Region => Ok(Some(TEXT)),
            Self::Time => Ok(Some(NUMBER)),
            Self::Call(Function::Number, argument) => argument.kind().and(Ok(Some(NUMBER))),
            Self::Call(_, argument) => argument.kind().and(Ok(Some(TEXT))),
            Self::Min(sides) | Self::Max(sides) => {
                sides[0].kind().and(sides[1].kind()).and(Ok(None))
            }
            Self::Plus(sides) | Self::Minus(sides) | Self::Times(sides) => {
                all_need(&**sides, NUMBER)
            }
            Self::And(sides) | Self::Or(sides) => all_need(&**sides, BOOLEAN),
            Self::Not(inner) => inner.needs(BOOLEAN).and(Ok(Some(BOOLEAN))),
            Self::Compare(comparison, sides) => {
                let (left, right) = (sides[0].kind()?, sides[1].kind()?);
                let is_by_size = !matches!(comparison, Comparison::Equal | Comparison::Unequal);
                match left.zip(right).filter(|(left, right)| is_by_size && left != right) {
                    Some((left, right)) => Err(format!("{left} cannot be compared with {right}")),
                    None => Ok(Some(BOOLEAN)),
                }
            }
        }
    }

    fn needs(&self, wanted: &str) -> Result<(), String> {
        match self.kind()? {
            Some(found) if found != wanted => {
                Err(format!("{} is {found}, but {wanted} is needed there", self.to_text()))
            }
            _ => Ok(()),
        }
    }
}
