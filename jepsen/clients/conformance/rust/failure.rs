//! Turns an error of the client into the protocol's error.

use anabranch_client::{
    AppendError, DefineError, Doubt, HomeError, ReadError, Refusal, ResidencyError, UpdateError,
};
use anyhow::Error;
use serde_json::{Value as Json, json};

pub fn failure(error: Error) -> Json {
    let mut result = if let Some(error) = append_error(&error) {
        let mut result = of_append(error);
        result["refused"] = error.is_refused().into();
        result
    } else if let Some(error) = read_error(&error) {
        of_read(error)
    } else if error.to_string().contains("PATH") {
        json!({ "error": "NoStore" })
    } else {
        json!({ "error": "another error" })
    };
    result["message"] = error.to_string().into();
    result
}

fn append_error(error: &Error) -> Option<&AppendError> {
    match error.downcast_ref() {
        Some(UpdateError::Append(error)) => Some(error),
        _ => error.downcast_ref(),
    }
}

fn read_error(error: &Error) -> Option<&ReadError> {
    match (error.downcast_ref(), error.downcast_ref(), error.downcast_ref(), error.downcast_ref()) {
        (Some(HomeError::Refused(error)), ..)
        | (_, Some(ResidencyError::Refused(error)), ..)
        | (.., Some(DefineError::Refused(error)), _)
        | (.., Some(UpdateError::Read(error))) => Some(error),
        _ => error.downcast_ref(),
    }
}

fn of_append(error: &AppendError) -> Json {
    if let Some(regions) = error.withheld() {
        return json!({ "error": "Withheld", "regions": regions });
    }
    if let Some(state) = error.timer_state() {
        return json!({ "error": "TimerRefused", "state": state.name() });
    }
    if error.condition_failed().is_some() {
        return json!({ "error": "ConditionFailed" });
    }
    match error {
        AppendError::Refused(refusal) => of_refusal(refusal),
        AppendError::Rejected { .. } => json!({ "error": "Refused" }),
        AppendError::NoDefinition { .. } => json!({ "error": "NoDefinition" }),
        AppendError::RegionsShort { .. } => json!({ "error": "RegionsShort" }),
        AppendError::Unavailable { .. } | AppendError::NotCaughtUp { .. } => {
            json!({ "error": "Unavailable" })
        }
        AppendError::Unknown { doubt, .. } => {
            let ends_in_conflict = matches!(doubt, Doubt::RefusedLater { refusal }
                if matches!(refusal.refusal(), Some(Refusal::WrongRevision { .. })));
            json!({ "error": "Unknown", "ends_in_conflict": ends_in_conflict })
        }
        _ => json!({ "error": "another error" }),
    }
}

fn of_refusal(refusal: &Refusal) -> Json {
    match refusal {
        Refusal::WrongRevision { found, .. } => {
            json!({ "error": "Conflict", "actual": found[0].actual })
        }
        Refusal::Invalid(_) | Refusal::NotNow(_) => json!({ "error": "Invalid" }),
        Refusal::Tombstoned { .. } => json!({ "error": "Refused", "reason": "tombstoned" }),
        Refusal::RightsShort { .. } => json!({ "error": "Refused", "reason": "rights_short" }),
        Refusal::HomeUnreachable { .. } => {
            json!({ "error": "Unavailable", "reason": "home_unreachable" })
        }
        _ => json!({ "error": "Refused" }),
    }
}

fn of_read(error: &ReadError) -> Json {
    if let Some(regions) = error.withheld() {
        return json!({ "error": "Withheld", "regions": regions });
    }
    let name = match error {
        ReadError::Invalid { .. } => "Invalid",
        ReadError::NoDefinition { .. } => "NoDefinition",
        ReadError::NotCaughtUp { .. } | ReadError::Unavailable { .. } => "Unavailable",
        ReadError::Refused { .. } => "Refused",
        _ => "another error",
    };
    json!({ "error": name })
}
