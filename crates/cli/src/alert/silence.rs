//! `hearth alert silence`, `silences` and `unsilence`.

use std::time::Duration;

use clap::Args;
use protocol::SilenceId;
use protocol::silence::{
    AddedSilence, AlertSelector, NewSilence, SILENCE_SECONDS_MAX, SilenceList,
};

use crate::api::{Api, paths};
use crate::console::Console;
use crate::execution::format_time;
use crate::failure::Failure;
use crate::options::{self, Options};
use crate::records::{confirm, fetch_or_print};
use crate::table::table;

#[derive(Debug, Clone, Args)]
pub struct SilenceArgs {
    /// ID of one alert, as shown in its message
    #[arg(value_name = "ALERT")]
    alert: Option<String>,

    /// Mute the alerts of this check, such as `disk`
    #[arg(long, value_name = "CHECK")]
    check: Option<String>,

    /// Mute the alerts of this node, and those that it causes by being dead or drained
    #[arg(long, value_name = "NODE")]
    node: Option<String>,

    /// How long the silence lasts, such as `2h`; at most `7d`
    #[arg(long = "for", value_name = "DURATION", value_parser = silence_duration)]
    duration: Duration,

    /// A note for other admins
    #[arg(long, value_name = "TEXT")]
    reason: Option<String>,
}

pub(super) async fn add(
    options: &Options,
    args: &SilenceArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let selector = AlertSelector {
        alert: args.alert.clone(),
        check: args.check.clone(),
        node: args.node.clone(),
        space: options.explicit_space().cloned(),
    };
    if selector == AlertSelector::default() {
        return Err(Failure::usage(
            "say what to silence: pass an alert's ID, --check, --node or --space",
        ));
    }
    if let Some(space) = &selector.space {
        crate::space::require_existing(options, space).await?;
    }
    let new = NewSilence {
        selector,
        duration_seconds: args.duration.as_secs(),
        reason: args.reason.clone(),
    };
    let call = paths::new_silence().post().json(&new);
    let response = Api::config(options)?.request(call).await?;
    let AddedSilence { silence, findings } = response.json()?;
    let matching = match findings {
        0 => "no current finding".to_owned(),
        1 => "1 current finding".to_owned(),
        count => format!("{count} current findings"),
    };
    let message = format!(
        "silenced {} until {}, which matches {matching}; undo it with `hearth alert unsilence {}`",
        silence.selector,
        format_time(silence.expires_at_ms),
        silence.id
    );
    confirm(options, &response, &message, console)
}

pub(super) async fn list(options: &Options, console: &mut Console<'_>) -> Result<(), Failure> {
    let call = paths::silences().get();
    let Some(SilenceList { silences }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    if silences.is_empty() {
        return Ok(writeln!(console.err, "no alerts are silenced")?);
    }
    let rows = silences.into_iter().map(|silence| {
        [
            silence.id.to_string(),
            silence.selector.to_string(),
            format_time(silence.expires_at_ms),
            silence.created_by,
            silence.reason.unwrap_or_default(),
        ]
    });
    Ok(console.text(&table(["ID", "MUTES", "UNTIL", "BY", "REASON"], rows))?)
}

pub(super) async fn remove(
    options: &Options,
    id: &SilenceId,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let call = paths::silence(id).delete();
    let response = Api::config(options)?.request(call).await?;
    confirm(
        options,
        &response,
        &format!("removed silence {id}"),
        console,
    )
}

fn silence_duration(text: &str) -> Result<Duration, String> {
    let duration = options::duration(text)?;
    if (1..=SILENCE_SECONDS_MAX).contains(&duration.as_secs()) {
        Ok(duration)
    } else {
        Err("expected a duration from 1s to 7d".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, parse};

    #[test]
    fn silence_sends_its_conditions() {
        let added = r#"{"id":"0123abcd","selector":{"check":"disk","space":"shop"},"createdBy":"a","expiresAtMs":1000,"findings":0}"#;
        let server = Server::new(&[
            ("200 OK", &[], r#"{"spaces":["shop"]}"#),
            ("201 Created", &[], added),
        ]);
        let outcome = server.run("alert silence --check disk --space shop --for 2h");
        let printed = format!("{}{}", outcome.out, outcome.err);
        assert!(
            printed.contains("check disk, space shop until"),
            "{outcome:?}"
        );
        assert!(printed.contains("no current finding"), "{outcome:?}");
        let request = server.last_request();
        assert_eq!(request.line, "POST /v1/cluster/silences");
        assert_eq!(
            request.body,
            r#"{"selector":{"check":"disk","space":"shop"},"durationSeconds":7200}"#
        );
    }

    #[test]
    fn misspelled_space_fails_a_change() {
        let empty = r#"{"spaces":["shop"],"node":"n1","deadLetters":[]}"#;
        for command in ["alert silence --for 1h", "dead-letter redrive --all"] {
            let server = Server::new(&[("200 OK", &[], empty)]);
            let outcome = server.run(&format!("{command} --space shpo"));
            assert_eq!(outcome.code, 1, "{outcome:?}");
            assert_eq!(server.last_request().line, "GET /v1/spaces");
        }
    }

    #[test]
    fn silence_needs_a_condition_and_a_duration_of_up_to_a_week() {
        assert!(parse("alert silence --node n1 --for 7d").is_ok());
        for duration in ["", "--for 8d", "--for 500ms", "--for 2"] {
            assert!(parse(&format!("alert silence --node n1 {duration}")).is_err());
        }
        assert_eq!(Server::new(&[]).run("alert silence --for 1h").code, 64);
    }
}
