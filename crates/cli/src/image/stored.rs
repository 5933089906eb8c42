//! `hearth image list` and `delete`.

use bytesize::ByteSize;
use clap::Args;
use reqwest::StatusCode;

use super::name_query;
use crate::api::types::{ImageList, ImageSummary};
use crate::api::{Api, ApiPath, paths};
use crate::console::Console;
use crate::failure::Failure;
use crate::options::Options;
use crate::records::fetch_or_print;
use crate::table::table;

/// Maximum number of functions listed per row.
const USERS_SHOWN_MAX: usize = 3;

#[derive(Debug, Clone, Args)]
pub struct ListArgs {
    /// List only imported images, with the functions that use them in any space
    #[arg(long)]
    pub(crate) imported: bool,
}

#[derive(Debug, Clone, Args)]
pub struct DeleteArgs {
    /// Image name, or a digest to delete all of the image's names
    #[arg(value_name = "IMAGE")]
    image: String,

    /// Delete an imported image instead of one in the space
    #[arg(long)]
    pub(crate) imported: bool,
}

pub(super) async fn list(
    options: &Options,
    args: &ListArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let path = path(options, args.imported)?;
    let call = path.get();
    let Some(ImageList { images }) = fetch_or_print(options, call, console).await? else {
        return Ok(());
    };
    let heading = ["NAMES", "DIGEST", "SIZE", "OWNER", "USED BY"];
    Ok(console.text(&table(heading, images.into_iter().map(row)))?)
}

pub(super) async fn delete(
    options: &Options,
    args: &DeleteArgs,
    console: &mut Console<'_>,
) -> Result<(), Failure> {
    let path = path(options, args.imported)?;
    let query = name_query(&args.image);
    let call = path.delete().query(&query);
    let response = Api::config(options)?.call(call).await?;
    if [StatusCode::NOT_FOUND, StatusCode::BAD_REQUEST].contains(&response.status) {
        let option = if args.imported { " --imported" } else { "" };
        let mut failure = response.failure().hint(format!(
            "expected a full name with its tag, or a full digest, as `hearth image list{option}` shows them"
        ));
        let last_part = args.image.rsplit('/').next().unwrap_or_default();
        let is_full = response.status == StatusCode::NOT_FOUND && last_part.contains(':');
        if is_full && !args.imported {
            failure = failure.hint("to delete an imported image, use --imported (admins only)");
        }
        return Err(failure);
    }
    response.accept()?;
    if !args.imported {
        writeln!(
            console.err,
            "space {} no longer has the image {}",
            options.space, args.image
        )?;
    }
    if !options.json {
        console.text(&format!("deleted {}", args.image))?;
    }
    Ok(())
}

fn path(options: &Options, is_imported: bool) -> Result<ApiPath<ImageList>, Failure> {
    if !is_imported {
        return Ok(paths::images(&options.space));
    }
    if options.explicit_space().is_some() {
        let why = "imported images belong to no space: remove --space or --imported";
        return Err(Failure::usage(why));
    }
    Ok(paths::imported_images())
}

fn row(mut image: ImageSummary) -> [String; 5] {
    let more = image.used_by.len().saturating_sub(USERS_SHOWN_MAX);
    image.used_by.truncate(USERS_SHOWN_MAX);
    image.used_by.extend((more > 0).then(|| format!("+{more}")));
    [
        image.names.join(","),
        image.digest,
        ByteSize(image.size).to_string().replace(' ', ""),
        image.space.unwrap_or_else(|| "(imported)".to_owned()),
        image.used_by.join(","),
    ]
}

#[cfg(test)]
mod tests {
    use crate::testing::{Server, check_ok};

    #[test]
    fn images_are_listed_and_deleted() {
        let images =
            r#"{"images":[{"digest":"sha256:12","names":["a:1"],"size":5,"usedBy":["team/f:2"]}]}"#;
        let server = Server::new(&[("200 OK", &[], images), ("204 No Content", &[], "")]);
        check_ok(
            &server.run("--space team image list"),
            "NAMES  DIGEST     SIZE  OWNER       USED BY\na:1    sha256:12  5B    (imported)  team/f:2\n",
        );
        check_ok(&server.run("image delete a:1"), "deleted a:1\n");
        check_ok(&server.run("image delete a:1 --imported"), "deleted a:1\n");
        assert_eq!(
            server.run("--space team image delete a:1 --imported").code,
            64
        );
        let lines: Vec<_> = server
            .requests()
            .into_iter()
            .map(|request| request.line)
            .collect();
        let expected = [
            "GET /v1/spaces/team/images",
            "DELETE /v1/spaces/default/images?name=a%3A1",
            "DELETE /v1/images?name=a%3A1",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn unknown_image_hints_at_the_list() {
        for (image, status, may_be_imported) in [
            ("hearth/app", "404 Not Found", false),
            ("c2c7582fb025", "404 Not Found", false),
            ("sha256:c2c7582fb025", "400 Bad Request", false),
            ("hearth/app:1", "404 Not Found", true),
        ] {
            let server = Server::new(&[(status, &[], r#"{"errors":[{"message":"no"}]}"#)]);
            let err = server.run(&format!("image delete {image}")).err;
            let expected = "a full name with its tag, or a full digest, as `hearth image list`";
            assert!(err.contains(expected), "{image}: {err}");
            assert_eq!(err.contains("--imported"), may_be_imported, "{image}");
        }
    }
}
