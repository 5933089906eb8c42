//! Recognizes the errors of nodes that send no reason or field, by their messages.
//!
//! These texts describe released versions. Do not change them when a message is reworded, and add none for a new reason.

use super::{FieldPath, Reason};

/// Whether an error has the `wanted` reason. Its message counts only if no reason was `sent`.
pub fn has_reason(sent: Option<Reason>, message: &str, wanted: Reason) -> bool {
    sent.map_or_else(|| describes(message, wanted), |sent| sent == wanted)
}

/// The field of an error. Its message counts only if no field was `sent`.
pub fn field<'a>(sent: Option<&'a FieldPath>, message: &'a str) -> Option<&'a str> {
    if let Some(sent) = sent {
        Some(sent.as_str())
    } else if message.starts_with("functions.") {
        message.split([':', ' ']).next()
    } else if message.contains("provider.image: ") {
        Some("provider.image")
    } else {
        match (
            message.starts_with("function "),
            message.rsplit_once(' ')?.1,
        ) {
            (true, "(limits.rate)") => Some("function.limits.rate"),
            (true, "(limits.concurrent)") => Some("function.limits.concurrent"),
            (false, "(limits.rate)") => Some("limits.rate"),
            _ => None,
        }
    }
}

fn describes(message: &str, reason: Reason) -> bool {
    let has = |text| message.contains(text);
    let is_missing = |noun| message.starts_with(noun) && message.ends_with("\" not found.");
    match reason {
        Reason::RecordExists => has("\" already registered.") || has("\" already exists."),
        Reason::RecordNotFound => is_missing("Function \"") || is_missing("Schedule \""),
        Reason::ApplicationNotFound => is_missing("Application \""),
        Reason::ReleaseInProgress => has(" is under way"),
        Reason::FunctionTaken => has("Function \"") && has("belongs to application"),
        Reason::HostTaken => has("belongs to another space"),
        Reason::HostNotAllowed => has(" is not allowed for space "),
        Reason::SecretNotSet => has("\", expected a secret that is set"),
        Reason::SecretCheckFailed => has("no secret was changed"),
        Reason::ImageUnavailable => {
            has("image") && (has("not found") || has("cannot be fetched now"))
        }
        Reason::ProcessesDisabled => has("--allow-process"),
        Reason::LimitIsZero => {
            has(" may have 0 ") || message == "the function's reserved concurrency is 0"
        }
        Reason::SpaceAccessDenied => has("access denied in space "),
        Reason::PasswordsDisabled => has("auth.passwords"),
        Reason::TokenExpired => has("has expired"),
        Reason::WrongAudience => has("audience"),
        Reason::TlsRequired => has("this listener speaks HTTPS"),
        Reason::InstanceStarting => has("the node's first instance is still starting"),
        Reason::InitTimeout => has(" in time"),
        Reason::ExtensionInitFailed => message.starts_with("its extension"),
        Reason::ResponseTooLarge => has("answer is larger than"),
        // Every node that has these reasons also sends them.
        _ => false,
    }
}
