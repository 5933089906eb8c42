//! The steps and commands of a project with a `package.json`.

use ignore::gitignore::Gitignore;
use manifest::build_context::find_env_files;
use serde_json::Value;

use super::image::Image;
use super::procfile::Procfile;
use super::{Project, Recipe, guess_if, list};
use crate::failure::Failure;

const IMAGE: Image = Image {
    name: "node",
    files: [".nvmrc", ".node-version"],
    prefix: "",
    default: 26,
};

/// Packages that compile an add-on when no prebuilt one fits, or that need OpenSSL.
const SYSTEM_PACKAGES: &str = "bcrypt better-sqlite3 canvas node-gyp prisma sqlite3";

/// Lock files, each with its package manager and the arguments that install exactly its versions.
const LOCK_FILES: [(&str, &str, &str); 4] = [
    ("pnpm-lock.yaml", "pnpm", "install --frozen-lockfile"),
    ("package-lock.json", "npm", "ci --no-audit --no-fund"),
    ("npm-shrinkwrap.json", "npm", "ci --no-audit --no-fund"),
    ("yarn.lock", "yarn", "install --frozen-lockfile"),
];

/// Next.js writes pages and resized images to .next while it runs, but does not need the compiler's cache.
const AFTER_NEXT_BUILD: &str =
    " && rm -rf .next/cache/webpack .next/cache/turbopack && chown -R node .next";

/// The content of a `package.json`.
struct Package(Value);

pub(super) fn recipe(project: &Project<'_>, procfile: &mut Procfile) -> Result<Recipe, Failure> {
    let package = serde_json::from_str(&project.read("package.json")?)
        .map(Package)
        .map_err(|error| Failure::usage(format!("package.json is not valid JSON: {error}")))?;
    let range = package.0["engines"]["node"].as_str().unwrap_or_default();
    let system_package = SYSTEM_PACKAGES
        .split(' ')
        .find(|name| package.depends_on(name));
    let image = IMAGE.choose(project, range, system_package)?;
    let lock = LOCK_FILES.into_iter().find(|(file, ..)| project.has(file));
    let (lock_file, manager, install) =
        lock.unwrap_or(("package.json", "npm", "install --no-audit --no-fund"));
    let mut steps = guess_if(
        lock.is_none(),
        "there is no lock file of npm, pnpm or Yarn, so npm chooses the versions",
    );
    if manager != "npm" {
        let run = toml::Value::from(format!(
            "npm install --global --force {}",
            package.tool(manager)
        ));
        steps += &format!("  {{ run = {run} }},\n");
    }
    let needs_sources = package.install_needs_sources()
        || project.has(".yarnrc.yml")
        || has_members(&project.read("pnpm-workspace.yaml")?);
    let mut copy = vec!["package.json", lock_file, "pnpm-workspace.yaml", "patches"];
    copy.dedup();
    copy.retain(|name| project.has(name) && !needs_sources);
    copy.extend(needs_sources.then_some("."));
    copy.extend(public_file(project, ".npmrc"));
    steps += &guess_if(
        project.has(".npmrc") && !copy.contains(&".npmrc"),
        "the installation works without your private .npmrc; otherwise pass it in `image.secrets`",
    );
    steps += &guess_if(
        needs_sources,
        "the installation needs your sources, so each change repeats it",
    );
    steps += &format!(
        "  {{ copy = {}, run = \"{manager} {install} && rm -rf ~/.npm ~/.cache/yarn\" }},\n",
        list(&copy)
    );

    let stamp = "node_modules/.installed";
    let mut local_build = format!(
        "[ {stamp} -nt package.json -a {stamp} -nt {lock_file} ] || {manager} install\nmkdir -p node_modules\ntouch {stamp}"
    );
    let mut files = "files.\"/app\" = \".\"\n";
    if package.script("build").is_some() {
        let copy = Vec::from_iter(
            ["."]
                .into_iter()
                .chain(public_file(project, ".env.production")),
        );
        let after = if package.depends_on("next") {
            AFTER_NEXT_BUILD
        } else {
            ""
        };
        steps += &format!(
            "  {{ copy = {}, run = \"{manager} run build{after}\" }},\n",
            list(&copy)
        );
        local_build += &format!("\n{manager} run build");
        files = "";
    }
    let tables = format!(
        r#"{image}
image.user = "node"
image.steps = [
{steps}]
workdir = "/app"
{files}env = {{ NODE_ENV = "production", HOST = "0.0.0.0", HOSTNAME = "0.0.0.0" }}
# `hearth dev` uses the `process` fields when it runs without containers.
process.env = {{ HOST = "127.0.0.1", HOSTNAME = "127.0.0.1" }}
"#
    );
    package.complete(project, procfile);
    let is_node = procfile
        .programs
        .first()
        .is_some_and(|web| web.line.starts_with("node "));
    Ok(Recipe {
        tables,
        local_build,
        can_sleep: is_node && package.depends_on("express"),
    })
}

/// Whether a `pnpm-workspace.yaml` lists packages other than the project itself. It may only hold settings.
fn has_members(workspace: &str) -> bool {
    let (_, rest) = workspace.split_once("packages:").unwrap_or_default();
    let mut entries = rest
        .lines()
        .take_while(|line| !line.starts_with(char::is_alphabetic));
    entries.any(|entry| entry.contains(char::is_alphanumeric) || entry.contains('*'))
}

/// Returns the name of a file that images normally lack, if it exists, has no credentials, and is shared through git.
fn public_file(project: &Project<'_>, name: &'static str) -> Option<&'static str> {
    let (rules, _) = Gitignore::new(project.dir.join(".gitignore"));
    let is_shared = project.has(name) && !rules.matched(name, false).is_ignore();
    (is_shared && !find_env_files(project.dir).contains(&name.into())).then_some(name)
}

impl Package {
    /// Adds a missing web server, and makes the commands independent of npm.
    fn complete(&self, project: &Project<'_>, procfile: &mut Procfile) {
        let file = ["server.js", "index.js", "app.js"]
            .into_iter()
            .find(|file| project.has(file));
        let line = self
            .expand("npm start")
            .or_else(|| file.map(|file| format!("node {file}")));
        if let Some(line) = line.filter(|_| procfile.programs.is_empty()) {
            procfile.guess_web(&line);
        }
        let lines = procfile
            .programs
            .iter_mut()
            .map(|program| &mut program.line);
        for line in lines.chain(&mut procfile.release) {
            if let Some(script) = self.expand(line) {
                *line = script;
            }
            if !line.starts_with("node ") || line.contains(['&', ';', '|']) {
                line.insert_str(0, "PATH=$PWD/node_modules/.bin:$PATH; ");
            }
        }
        for program in &mut procfile.programs {
            program.local = Some(
                program
                    .line
                    .replace("next start", "next start --hostname 127.0.0.1"),
            );
        }
    }

    /// Returns the script that a line calls. A package manager in between would cost memory, and may not forward SIGTERM.
    fn expand(&self, line: &str) -> Option<String> {
        let call = ["npm ", "pnpm ", "yarn "]
            .into_iter()
            .find_map(|manager| line.strip_prefix(manager));
        let name = call?.trim_prefix("run ");
        let scripts = self
            .script(&format!("pre{name}"))
            .into_iter()
            .chain([self.script(name)?]);
        Some(Vec::from_iter(scripts).join(" && "))
    }

    fn script(&self, name: &str) -> Option<&str> {
        self.0["scripts"][name].as_str()
    }

    /// The npm package that provides pnpm or Yarn, in the version that `packageManager` states.
    fn tool(&self, manager: &str) -> String {
        let stated = self.0["packageManager"].as_str().unwrap_or_default();
        match stated.split(['@', '+']).collect::<Vec<_>>()[..] {
            ["yarn", version, ..] if manager == "yarn" && !version.starts_with("1.") => {
                format!("@yarnpkg/cli-dist@{version}")
            }
            [name, version, ..] if name == manager => format!("{name}@{version}"),
            _ => manager.to_owned(),
        }
    }

    fn dependencies(&self) -> impl Iterator<Item = (&String, &Value)> {
        let tables = ["dependencies", "devDependencies"].map(|table| self.0[table].as_object());
        tables.into_iter().flatten().flatten()
    }

    fn depends_on(&self, name: &str) -> bool {
        self.dependencies().any(|(known, _)| known == name)
    }

    /// Whether the installation reads more than the lists of packages. Husky only installs git hooks, if there is a repository.
    fn install_needs_sources(&self) -> bool {
        let hooks = ["preinstall", "install", "postinstall", "prepare"];
        let mut scripts = hooks.into_iter().filter_map(|name| self.script(name));
        let mut versions = self.dependencies().filter_map(|(_, text)| text.as_str());
        scripts.any(|script| !matches!(script, "husky" | "husky install"))
            || versions.any(|version| version.starts_with("file:") || version.starts_with("link:"))
            || self.depends_on("prisma")
            || !self.0["workspaces"].is_null()
    }
}
