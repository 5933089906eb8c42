//! Mocks of the chat services, which enforce their documented limits.

use protocol::alert::AlertFormat;
use serde_json::Value;

/// Returns the text that the service would show for a request, or its reason for rejecting it.
pub(crate) fn receive(format: AlertFormat, body: &str) -> Result<String, String> {
    if format == AlertFormat::Ntfy {
        require(body.len() < 4_096, "attachments not allowed")?;
        return Ok(body.to_owned());
    }
    let json: Value = serde_json::from_str(body).map_err(|error| error.to_string())?;
    match format {
        AlertFormat::Slack => slack(&json),
        AlertFormat::Discord => discord(&json),
        AlertFormat::GoogleChat => google_chat(&json),
        AlertFormat::Teams => teams(&json),
        AlertFormat::Json | AlertFormat::Ntfy | AlertFormat::Heartbeat => Ok(body.to_owned()),
    }
}

/// Applies the limits of both Slack and Mattermost.
fn slack(body: &Value) -> Result<String, String> {
    let blocks = body["blocks"].as_array().ok_or("invalid_blocks")?;
    require(blocks.len() <= 50, "invalid_blocks")?;
    for block in blocks {
        require(
            block["text"]["type"] == "plain_text",
            "the block is formatted",
        )?;
        text(&block["text"]["text"], 3_000)?;
    }
    text(&body["text"], 16_383)
}

fn discord(body: &Value) -> Result<String, String> {
    let allowed = body["allowed_mentions"]["parse"].as_array();
    require(allowed.is_some_and(Vec::is_empty), "mentions are allowed")?;
    text(&body["content"], 2_000)
}

fn google_chat(body: &Value) -> Result<String, String> {
    let mut fields = body.as_object().ok_or("Invalid JSON payload")?.keys();
    require(fields.all(|field| field == "text"), "Unknown name")?;
    text(&body["text"], 4_096)
}

fn teams(body: &Value) -> Result<String, String> {
    // A card of 24 KB has been reported to exceed the limit of 28 KB on its way through a workflow.
    require(body.to_string().len() < 23_000, "MessageSizeExceeded")?;
    let attachment = &body["attachments"][0];
    require(body["type"] == "message", "not a message")?;
    require(
        attachment["contentType"] == "application/vnd.microsoft.card.adaptive",
        "not a card",
    )?;
    let mut lines = Vec::new();
    for block in attachment["content"]["body"].as_array().ok_or("no body")? {
        require(
            block["inlines"][0]["type"] == "TextRun",
            "the block is formatted",
        )?;
        lines.push(text(&block["inlines"][0]["text"], usize::MAX)?);
    }
    Ok(lines.join("\n"))
}

/// Counts UTF-16 units, which is the strictest way to count characters.
pub(crate) fn text(value: &Value, len_max: usize) -> Result<String, String> {
    let text = value.as_str().unwrap_or_default();
    require(!text.is_empty(), "Cannot send an empty message")?;
    require(
        text.encode_utf16().count() <= len_max,
        &format!("Must be {len_max} or fewer in length."),
    )?;
    Ok(text.to_owned())
}

fn require(holds: bool, reason: &str) -> Result<(), String> {
    holds.ok_or_else(|| reason.to_owned())
}
