//! The text of an error, for logs and answers.

use std::error::Error;

/// Returns the messages of an error and of all its causes.
pub fn causes(error: &dyn Error) -> String {
    let causes = std::iter::successors(Some(error), |&error| error.source());
    Vec::from_iter(causes.map(ToString::to_string)).join(": ")
}
