//! `hearth export` and `hearth import`: the configuration of a cluster as one document.

use std::path::PathBuf;

use clap::Args;

use crate::api::types::ImportSummary;
use crate::api::{Api, paths};
use crate::console::Console;
use crate::failure::{Exit, Failure};
use crate::options::Options;
use crate::output::OutputFormat;

mod code;

use code::{CodeFiles, UploadCounts};

#[derive(Debug, Clone, Args)]
pub struct ExportArgs {
    /// Write to a new file that only you can read, and save zip archives and stored images in the directory FILE.code
    /// [default: standard output]
    #[arg(long, short, value_name = "FILE")]
    out: Option<PathBuf>,

    /// Output format; note that `-o` is short for `--out` in this command [default: table]
    // Overrides the global `--output`, whose `-o` would clash with `--out`. `Options` still reads the value.
    #[arg(id = "output", long = "output", value_enum, value_name = "FORMAT")]
    _output: Option<OutputFormat>,
}

#[derive(Debug, Clone, Args)]
pub struct ImportArgs {
    /// File created by `hearth export`, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
}

/// Writes the configuration to a file or to standard output.
///
/// # Errors
/// When the node rejects the request, the file cannot be written, or code that is in use is unavailable.
pub(crate) async fn export(
    options: &Options,
    args: &ExportArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let api = Api::config(options)?;
    let response = api.request(paths::export().get()).await?;
    let code = CodeFiles::of(response.text().as_bytes());
    let Some(file) = &args.out else {
        console.out.make_private();
        if !code.is_empty() {
            writeln!(
                console.err,
                "warning: this export does not include zip archives or images; to include them, use --out FILE"
            )?;
        }
        return Ok(console.json(&response.text())?);
    };
    let shown = file.display();
    support::files::create(file, response.text().as_bytes())
        .map_err(|error| Failure::new(Exit::Failed, format!("cannot write {shown}: {error}")))?;
    let mut needed = Vec::new();
    if !code.is_empty() {
        let dir = code::directory(file);
        for missing in code.download(&api, &dir).await? {
            if missing.is_needed {
                needed.push(missing.message);
            } else {
                options.warnings.add(&missing.message);
            }
        }
        console.text(&format!(
            "exported the zip archives and images to {}",
            dir.display()
        ))?;
    }
    console.text(&format!("exported the configuration to {shown}"))?;
    if needed.is_empty() {
        return Ok(());
    }
    let message = format!(
        "functions, versions or layers need code that was not exported:\n{}",
        needed.join("\n")
    );
    Err(Failure::new(Exit::Failed, message)
        .hint("start a node that stores the code, or redeploy it, then export again"))
}

/// Imports a configuration into a cluster that has none.
///
/// # Errors
/// When the file cannot be read, the node rejects it, or imported functions or access keys cannot work.
pub(crate) async fn import(
    options: &Options,
    args: &ImportArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let document = console.read_large(&args.file)?.into_bytes();
    let api = Api::config(options)?;
    let code = CodeFiles::of(&document);
    let UploadCounts { archives, images } = if args.file.as_os_str() == "-" {
        UploadCounts::default()
    } else {
        code.upload(&api, &code::directory(&args.file)).await?
    };
    let call = paths::import().post().raw_json(document);
    let response = api.request(call).await?;
    let summary: ImportSummary = response.json()?;
    for warning in &summary.warnings {
        options.warnings.add(warning);
    }
    if options.json {
        console.json(&response.text())?;
        return require_complete(&summary, &code);
    }
    if archives + images > 0 {
        let plural = |count: usize| if count == 1 { "" } else { "s" };
        console.text(&format!(
            "sent {archives} zip archive{} and {images} image{}",
            plural(archives),
            plural(images)
        ))?;
    }
    console.text(&format!("imported {} records", summary.imported))?;
    require_complete(&summary, &code)
}

/// Like an export, an import may lack images that nothing uses.
fn require_complete(summary: &ImportSummary, code: &CodeFiles) -> Result<(), Failure> {
    let mut problems = Vec::new();
    if summary
        .missing_images
        .iter()
        .any(|key| code.needs_image(key))
    {
        problems.push("functions or versions need images that no live node has");
    }
    if summary.has_unusable_access_keys {
        problems.push("some access keys do not work");
    }
    if problems.is_empty() {
        return Ok(());
    }
    let message = format!("the records were imported, but {}", problems.join(", and "));
    Err(Failure::new(Exit::Failed, message)
        .hint("supply what the warnings name, then import the same file again"))
}
