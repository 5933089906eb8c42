//! Formats the body of a request to a target, within the limits of its service.

use protocol::alert::AlertFormat;
use serde_json::{Value, json};

use crate::entry::Entry;
use crate::notification::Notification;

#[cfg(test)]
pub(crate) mod mock;
#[cfg(test)]
mod tests;
mod text;

const JSON_ALERTS_MAX: usize = 100;
/// Slack accepts 50 blocks in a message.
const CHAT_ENTRIES_MAX: usize = 45;
/// Slack accepts 3,000 characters in a block.
const PARAGRAPH_BYTES_MAX: usize = 2_900;
/// The room that a message needs beside its paragraphs, for the title and the code fence.
const FRAME_BYTES_MAX: usize = text::TITLE_BYTES_MAX + 20;
/// The JSON of one line in an Adaptive Card, without its text.
const CARD_LINE_BYTES: usize = 100;
/// Discord's message flag that disables link previews.
const SUPPRESS_EMBEDS: u32 = 1 << 2;

/// The cluster and node that send a message, and when.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Origin<'a> {
    pub(crate) cluster_id: &'a str,
    pub(crate) display_name: Option<&'a str>,
    pub(crate) node: &'a str,
    pub(crate) now_ms: u64,
}

/// A request with as many of the given entries as fit.
#[derive(Debug, Default)]
pub(crate) struct Message {
    /// `None` for a heartbeat.
    pub(crate) body: Option<String>,
    /// Parameters for the URL, which apply unless it has its own.
    pub(crate) query: Vec<(String, String)>,
    /// The number of entries in the body, counted from the first.
    pub(crate) len: usize,
}

/// The plain text of a chat message.
struct Content {
    title: String,
    paragraphs: Vec<String>,
}

impl Message {
    pub(crate) fn new(format: AlertFormat, origin: Origin<'_>, entries: &[Entry]) -> Self {
        let content = |bytes_max, line_bytes| Content::new(origin, entries, bytes_max, line_bytes);
        // The limits are in bytes, which are at least as many as the characters that most services count.
        match format {
            AlertFormat::Heartbeat => Self::default(),
            AlertFormat::Json => Self::json(origin, entries),
            // Mattermost limits a post to 16,383 characters.
            AlertFormat::Slack => content(15_000, 0).slack(),
            AlertFormat::Discord => content(2_000, 0).discord(),
            // The API accepts 32,000 bytes, but a text has at most 4,096 characters.
            AlertFormat::GoogleChat => content(4_000, 0).google_chat(),
            // Teams accepts 28 KB, including what the workflow adds. It drops a larger card after it has responded with 202.
            AlertFormat::Teams => content(10_000, CARD_LINE_BYTES).teams(),
            // ntfy turns a body of 4,096 bytes into an attachment.
            AlertFormat::Ntfy => content(4_000, 0).ntfy(entries),
        }
    }

    fn json(origin: Origin<'_>, entries: &[Entry]) -> Self {
        let len = entries.len().min(JSON_ALERTS_MAX);
        let alerts = Vec::from_iter(entries[..len].iter().flat_map(|entry| &entry.changes));
        let mut body =
            json!({"cluster": origin.cluster_id, "sender": origin.node, "alerts": alerts});
        if let Some(name) = origin.display_name {
            body["displayName"] = name.into();
        }
        Self {
            body: Some(body.to_string()),
            query: Vec::new(),
            len,
        }
    }
}

impl Content {
    /// Takes the entries that fit into `bytes_max`, and at least one. Each line costs a further `line_bytes`.
    fn new(origin: Origin<'_>, entries: &[Entry], bytes_max: usize, line_bytes: usize) -> Self {
        let room = bytes_max - FRAME_BYTES_MAX;
        let mut paragraphs = Vec::new();
        let mut bytes = 0;
        for entry in entries.iter().take(CHAT_ENTRIES_MAX) {
            let paragraph = text::paragraph(entry, origin.now_ms, room.min(PARAGRAPH_BYTES_MAX));
            bytes += paragraph.len() + "\n\n".len() + line_bytes * paragraph.lines().count();
            if bytes > room && !paragraphs.is_empty() {
                break;
            }
            paragraphs.push(paragraph);
        }
        let title = text::title(origin, &entries[..paragraphs.len()]);
        Self { title, paragraphs }
    }

    /// Slack shows the `plain_text` blocks, in which it creates no links. Compatible services ignore blocks and render
    /// `text` as Markdown.
    fn slack(&self) -> Message {
        let blocks = std::iter::once(&self.title).chain(&self.paragraphs).map(
            |text| json!({"type": "section", "text": {"type": "plain_text", "text": text, "emoji": false}}),
        );
        self.message(&json!({
            "text": self.markdown(),
            "blocks": blocks.collect::<Vec<Value>>(),
            "mrkdwn": false,
            "unfurl_links": false,
            "unfurl_media": false,
        }))
    }

    fn discord(&self) -> Message {
        let body = json!({"content": self.markdown(), "allowed_mentions": {"parse": []}, "flags": SUPPRESS_EMBEDS});
        Message {
            // Without this, Discord reports success before it has saved the message.
            query: vec![("wait".to_owned(), "true".to_owned())],
            ..self.message(&body)
        }
    }

    /// Google Chat rejects a body with a field that it does not know.
    fn google_chat(&self) -> Message {
        self.message(&json!({"text": self.markdown()}))
    }

    /// Unlike a `TextBlock`, a `TextRun` is not rendered as Markdown.
    fn teams(&self) -> Message {
        let block = |run: Value, spacing: &str| json!({"type": "RichTextBlock", "spacing": spacing, "inlines": [run]});
        let mut body = vec![block(
            json!({"type": "TextRun", "text": self.title, "weight": "Bolder"}),
            "None",
        )];
        for (index, line) in self
            .paragraphs
            .iter()
            .flat_map(|paragraph| paragraph.lines().enumerate())
        {
            let spacing = if index == 0 { "Medium" } else { "None" };
            body.push(block(json!({"type": "TextRun", "text": line}), spacing));
        }
        let card = json!({
            "$schema": "http://adaptivecards.io/schemas/adaptive-card.json",
            "type": "AdaptiveCard",
            "version": "1.2",
            "msteams": {"width": "Full"},
            "body": body,
        });
        let attachment = json!({"contentType": "application/vnd.microsoft.card.adaptive", "contentUrl": null, "content": card});
        self.message(&json!({"type": "message", "attachments": [attachment]}))
    }

    /// The title is a parameter, because a header could not hold every name. Only an error has a high priority.
    fn ntfy(self, entries: &[Entry]) -> Message {
        let len = self.paragraphs.len();
        let mut alerts = entries[..len].iter().flat_map(Entry::alerts);
        let priority = if alerts.any(Notification::is_open_error) {
            "high"
        } else {
            "default"
        };
        Message {
            body: Some(self.paragraphs.join("\n\n")),
            query: vec![
                ("title".to_owned(), self.title),
                ("priority".to_owned(), priority.to_owned()),
            ],
            len,
        }
    }

    /// The paragraphs are in a code block, where Markdown has no effect.
    fn markdown(&self) -> String {
        format!("{}\n```\n{}\n```", self.title, self.paragraphs.join("\n\n"))
    }

    fn message(&self, body: &Value) -> Message {
        Message {
            body: Some(body.to_string()),
            query: Vec::new(),
            len: self.paragraphs.len(),
        }
    }
}

/// Shortens a text to `bytes_max`, and marks the cut.
pub(crate) fn truncate(text: &mut String, bytes_max: usize) {
    const MARK: char = '…';
    if text.len() > bytes_max {
        text.truncate(text.floor_char_boundary(bytes_max.saturating_sub(MARK.len_utf8())));
        text.push(MARK);
    }
}
