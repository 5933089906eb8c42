//! The commands of the tour and the pages on failover, retries, workflows and clusters run as they stand, one after the other, as a new user types them.

mod client_examples;
mod databases;
mod postgres;
mod tutorial;

use std::fmt::Write;
use std::path::Path;
use std::process::Command;

use cluster_tests::node::hearth;
use cluster_tests::program::library;

/// Starts the shell: a network of its own, so that the default ports are free. `start` stands in for the terminal of `hearth dev`.
const BEGIN: &str = r#"set -euo pipefail
ip link set lo up
node=
start() {
  [ -z "$node" ] || wait "$node" || true
  : > ~/node.log
  "$@" &>> ~/node.log &
  node=$!
  for _ in $(seq 900); do
    if [ -f hearth.toml ]; then grep 'waiting for changes' ~/node.log; else hearth ready &> /dev/null; fi && return
    sleep 0.1
  done
  cat ~/node.log
  return 1
}
"#;

/// Deploys a copy of the example shop, and approves an order. Without a network, it gets the packages of `scripts/clients.sh`.
const SHOP: &str = r#"start hearth dev
tar --create --directory "$repository/examples" --exclude .packages --exclude .hearth shop | tar --extract
for dir in shop/{web,checkout}; do
  mkdir "$dir/.packages"
  ln -s "$libraries"/python3*/site-packages/* "$dir/.packages"
  cp "$dir/requirements.txt" "$dir/.packages"
done
cd shop
hearth up --process --localhost
id=$(hearth invoke checkout --async --payload '{"order": "A-17", "cents": 2900}')
until hearth execution show "$id" | grep 'ask .*SUCCEEDED'; do sleep 0.2; done
hearth execution show "$id"
hearth execution complete "$id"
echo "result: $(hearth execution wait "$id")"
"#;

/// Stands in for pip with the same packages, if they are the versions of the list. Hides the engine, whose builds need a registry.
const OFFLINE: &str = r#"mkdir ~/offline
cat > ~/offline/pip.py <<'END'
import glob, os, re, sys
[packages] = glob.glob(os.environ["LIBRARIES"] + "/python3*/site-packages")
for name, version in re.findall(r"(?m)^([\w-]+)==(.+)$", open("requirements.txt").read()):
    os.stat(f"{packages}/{name.replace('-', '_')}-{version}.dist-info")
target = sys.argv[sys.argv.index("--target") + 1]
os.mkdir(target)
for name in os.listdir(packages):
    os.symlink(f"{packages}/{name}", f"{target}/{name}")
END
export PYTHONPATH=~/offline LIBRARIES=$libraries HEARTH_DOCKER__HOST=unix:///nonexistent/docker.sock
"#;

/// Stands in for `sudo` and systemd, which `make test-vm` has: each address is a machine with a directory, whose node starts at once.
const MACHINES: &str = r#"for n in 1 2; do ip address add 10.0.0.$n/32 dev lo; done
sudo() {
  if [ "${4:-}" = TOKEN ]; then set -- "${@:1:3}" "$(grep -o 'hearth1-[^ ]*' 10.0.0.1.out)" "${@:5}"; fi
  if [ "${*: -2:1}" = --advertise ]; then
    local host=${*: -1}
    "$@" --listen "$host" --dir "$host" | tee "$host.out"
    hearth node --settings "$host/node.toml" &
    HEARTH_SETTINGS_FILE=$host/node.toml hearth ready --wait 60s
  else
    HEARTH_SETTINGS_FILE=10.0.0.1/node.toml "$@"
  fi
}
"#;

/// Stands in for a reader of the page on failover, who waits for the first terminal to react before typing the next command.
const READER: &str = r#"wait_for() { until grep -qs "$1" ~/dev.log; do sleep 0.1; done; }
start() {
  "$@" 2>&1 | tee ~/dev.log &
  wait_for 'The cluster is ready'
}
kill() {
  builtin kill "$@"
  if [ "$1" = -9 ]; then wait_for 'To bring'; else wait_for 'is ready again'; fi
}
# A new function takes a few milliseconds to reach all nodes.
curl() {
  while response=$(command curl "$@") && [[ $response == *function_not_found* ]]; do sleep 0.1; done
  echo "$response"
}
unset "${!HEARTH_@}"
export HEARTH_DOCKER__HOST=unix:///nonexistent/docker.sock no_proxy=localhost,127.0.0.1
"#;

/// A code block of a page, or a comment `<!-- wait until: COMMAND -->`, whose language is `wait`. Such a comment makes the test
/// wait where a reader would look again.
struct Block {
    section: String,
    language: String,
    text: String,
}

#[test]
fn commands_of_the_page_on_failover_print_what_it_shows() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/get-started/failover.md");
    let blocks = blocks(&std::fs::read_to_string(page).expect("read the page"));
    let text_of = |language: &str| -> String {
        blocks
            .iter()
            .filter(|block| block.language == language)
            .map(|block| block.text.as_str())
            .collect()
    };
    let commands = text_of("sh").replace("hearth dev", "start hearth dev");
    assert!(commands.contains("kill -9"), "{commands}");
    let output = run(&format!("{BEGIN}{READER}{commands}"));
    let printed = stable_text(&output);
    let mut rest = printed.as_str();
    for line in text_of("text").lines() {
        let found = rest.split_once(&stable_text(line));
        (_, rest) = found.unwrap_or_else(|| panic!("expected {line:?} in {output}"));
    }
    let (_, after_kill) = output.split_once("n2 was killed").expect("n2 is killed");
    assert!(!after_kill.contains("x-hearth-node: n2"), "{output}");

    let template = include_str!("../../../crates/cli/templates/python/main.py");
    for line in text_of("python").lines() {
        assert!(template.contains(line), "the template lacks {line:?}");
    }
}

#[test]
fn commands_of_the_tour_run_as_they_stand() {
    check("docs/get-started/tour.md", 7, "");
}

#[test]
fn example_shop_ships_an_approved_order() {
    let output = run(&format!("{}{SHOP}", begin_with_paths()));
    for expected in [
        "release 1 of shop is live in space default web: http://shop.example.com.localhost:4000",
        "charge STEP SUCCEEDED ... approval CALLBACK STARTED",
        "result: shipped",
    ] {
        assert!(has_text(&output, expected), "{expected}: {output}");
    }
}

#[test]
fn commands_of_the_page_on_retries_run_as_they_stand() {
    check("docs/guides/retries.md", 4, "");
}

#[test]
fn workflow_of_the_guide_survives_kill_of_hearth_dev() {
    check("docs/guides/workflows.md", 5, OFFLINE);
}

#[test]
fn commands_that_set_up_a_cluster_run_as_they_stand() {
    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/operate/cluster.md");
    let blocks = blocks(&std::fs::read_to_string(page).expect("read the page"));
    let with_dir = blocks.iter().find(|block| block.text.contains("--dir one"));
    let first = &blocks[0].text;
    let with_dir = &with_dir.expect("the page shows --dir").text;
    let output = run(&format!(
        "{BEGIN}{MACHINES}{first}{with_dir}hearth cluster machines"
    ));
    for host in ["10.0.0.2", "127.0.0.2"] {
        let is_row = |line: &str| line.split_whitespace().nth(1) == Some(host);
        assert!(output.lines().any(is_row), "{host} is not listed: {output}");
    }
    assert!(
        output.contains("Two machines cannot tolerate a failure"),
        "{output}"
    );
}

/// Runs `setup` and the shell blocks of a page, and looks for its `text` blocks in the output of their sections.
fn check(page: &str, blocks_min: usize, setup: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(page);
    let blocks = blocks(&std::fs::read_to_string(path).expect("read the page"));
    let mut script = format!("{}{setup}", begin_with_paths());
    for block in &blocks {
        let Block { section, text, .. } = block;
        match block.language.as_str() {
            "sh" => {
                let commands = text.replace("hearth dev", "start hearth dev");
                write!(script, "echo '=== {section}'\n{commands}")
            }
            "wait" => writeln!(script, "until {text} > /dev/null; do sleep 0.2; done"),
            _ => Ok(()),
        }
        .expect("write to a String");
    }
    script.push_str("kill $node\nwait $node\n");
    let count = blocks.iter().filter(|block| block.language == "sh").count();
    assert!(count >= blocks_min, "only {count} blocks have commands");

    let output = run(&script);
    for Block { section, text, .. } in blocks.iter().filter(|block| block.language == "text") {
        let printed: String = output
            .split("=== ")
            .filter_map(|part| part.strip_prefix(section.as_str()))
            .collect();
        assert!(
            has_text(&printed, text),
            "{section}: expected {text}\nin {printed}"
        );
    }
}

/// [`BEGIN`], with variables for the repository and for the packages of Python.
fn begin_with_paths() -> String {
    format!(
        "{BEGIN}repository='{}/..'\nlibraries='{}'\n",
        env!("CARGO_MANIFEST_DIR"),
        library("venv/lib").display()
    )
}

/// JSON has line breaks on a terminal only, and `...` stands for what differs from run to run.
fn has_text(printed: &str, text: &str) -> bool {
    let without_space = |text: &str| text.split_whitespace().collect::<String>();
    let found = without_space(printed);
    text.split("...")
        .all(|part| found.contains(&without_space(part)))
}

/// Removes what differs from run to run: process IDs, whitespace, etcd's port, and where and how fast the function ran.
fn stable_text(output: &str) -> String {
    let varying = ["etcd: ", "ran on ", "x-hearth-node: "];
    output
        .lines()
        .map(|line| {
            let prefix = varying.into_iter().find(|prefix| line.starts_with(prefix));
            prefix.unwrap_or(line)
        })
        .flat_map(str::split_whitespace)
        .filter(|word| word.trim_end_matches('.').parse::<u32>().is_err())
        .collect()
}

/// Runs a script in an empty directory. All its processes end with it.
fn run(script: &str) -> String {
    let dir = tempfile::tempdir().expect("make a directory");
    let home = tempfile::tempdir().expect("make a directory");
    // Alone, since the programs of other tests beside it have names such as `echo`.
    let program = home.path().join("hearth");
    std::os::unix::fs::symlink(hearth().get_program(), program).expect("link the program");
    let path = std::env::var("PATH").expect("there is a PATH");
    let output = Command::new("timeout")
        .args(["--kill-after=5", "150", "unshare", "--net", "--pid"])
        .args(["--fork", "--kill-child", "--mount-proc"])
        .args(["bash", "-c", &format!("exec 2>&1\n{script}")])
        .current_dir(&dir)
        .env("PATH", format!("{}:{path}", home.path().display()))
        .env("HOME", home.path())
        .env("HEARTH_NODE__PROCESSORS", "64")
        .output()
        .expect("timeout starts");
    let printed = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{}: {printed}", output.status);
    printed
}

fn blocks(page: &str) -> Vec<Block> {
    let mut blocks = Vec::new();
    let mut section = String::new();
    let mut open: Option<Block> = None;
    for line in page.lines() {
        match (&mut open, line.strip_prefix("```")) {
            (Some(_), Some(_)) => blocks.extend(open.take()),
            (Some(block), None) => {
                block.text.push_str(line);
                block.text.push('\n');
            }
            (None, Some(language)) => {
                open = Some(Block {
                    section: section.clone(),
                    language: language.to_owned(),
                    text: String::new(),
                });
            }
            (None, None) => {
                if let Some(heading) = line.strip_prefix("## ") {
                    heading.clone_into(&mut section);
                }
                let comment = line.strip_prefix("<!-- wait until: ");
                if let Some(command) = comment.and_then(|rest| rest.strip_suffix(" -->")) {
                    blocks.push(Block {
                        section: section.clone(),
                        language: "wait".to_owned(),
                        text: command.to_owned(),
                    });
                }
            }
        }
    }
    blocks
}
