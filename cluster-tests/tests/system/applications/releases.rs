//! Releases of the shop under load, interrupted, and at the same time.

#![expect(clippy::print_stdout, reason = "it prints the measurements")]

use std::collections::BTreeMap;
use std::time::Duration;

use cluster_tests::{Node, Sandbox, eventually};
use futures_util::future::{join, join_all};
use reqwest::Method;
use serde_json::{Value, json};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::shop::{HOST, Shop, member};
use super::{WAIT_MAX, assert_contains, assert_fails, records, visit, wait_served};
use crate::new::user::printed;

const CALLERS: usize = 64;

/// How long a build or a release may take on a busy machine, and the lease of a killed node.
const RELEASE_MAX: Duration = Duration::from_secs(90);

/// The steps of a release at which a test interrupts it.
const STEPS: [&str; 2] = ["running the release command", "checking"];

/// What one caller got.
#[derive(Default)]
struct Visits {
    /// The number of pages with each price.
    prices: BTreeMap<String, usize>,
    failures: Vec<String>,
    slowest: Duration,
}

/// Writes an edition of the shop. Its number is in the site's code, the worker's record, a domain and the schedule.
fn write_edition(shop: &Shop, dir: &str, edition: u64) {
    shop.check_out(dir);
    let user = &shop.user;
    let manifest = format!("{dir}/hearth.toml");
    let cents = (edition * 100).to_string();
    user.edit(&format!("{dir}/web/catalog.py"), "2900", &cents);
    let domains = format!("[\"{HOST}\", \"e{edition}.example.com\"]");
    user.edit(&manifest, &format!("[\"{HOST}\"]"), &domains);
    let worker = format!("dir = \"worker\"\nenv.EDITION = \"{edition}\"");
    user.edit(&manifest, "dir = \"worker\"", &worker);
    user.edit(&manifest, "cents = 30000", &format!("cents = {edition}"));
}

/// Like [`write_edition`], with a release command that takes as long as a small migration.
fn write_slow_edition(shop: &Shop, dir: &str, edition: u64) {
    write_edition(shop, dir, edition);
    let manifest = format!("{dir}/hearth.toml");
    let usual = r#"["python3", "catalog.py"]"#;
    let slow = r#"["sh", "-c", "sleep 3 && python3 catalog.py"]"#;
    shop.user.edit(&manifest, usual, slow);
}

/// Waits until each running node has all of an edition, and nothing of another one.
async fn wait_edition_on_all_nodes(sandbox: &Sandbox, edition: u64) {
    let own_host = format!("e{edition}.example.com");
    for host in [HOST, own_host.as_str()] {
        wait_served(sandbox, host, &format!("Kettle: {edition}.00")).await;
    }
    let expected =
        json!({"domains": [own_host, HOST], "cents": [edition], "worker": edition.to_string()});
    for node in sandbox.nodes().into_iter().filter(Node::is_running) {
        let what = format!("{} has {expected}", node.name());
        eventually(&what, WAIT_MAX, || async {
            let domains = records(&node, "default", "domains").await;
            let mut names: Vec<_> = domains
                .iter()
                .map(|domain| domain["name"].as_str())
                .collect();
            names.sort_unstable();
            let schedules = records(&node, "default", "schedules").await;
            let cents: Vec<_> = schedules
                .iter()
                .map(|schedule| &schedule["data"]["cents"])
                .collect();
            let worker = read(&node, "functions/worker").await;
            let worker = &worker["provider"]["env"]["EDITION"];
            let found = json!({"domains": names, "cents": cents, "worker": worker});
            if found == expected {
                Ok(())
            } else {
                Err(found)
            }
        })
        .await;
    }
}

async fn read(node: &Node, path: &str) -> Value {
    let path = format!("/v1/spaces/default/{path}");
    node.config(Method::GET, &path, None).await.json()
}

/// Waits until a release meets a condition, and returns it.
async fn wait_release(node: &Node, number: u64, condition: impl Fn(&Value) -> bool) -> Value {
    let path = format!("applications/shop/releases/{number}");
    eventually(
        &format!("release {number} goes on"),
        RELEASE_MAX,
        || async {
            let release = read(node, &path).await;
            if condition(&release) {
                Ok(release)
            } else {
                Err(release)
            }
        },
    )
    .await
}

async fn visit_until(node: &Node, stop: &CancellationToken) -> Visits {
    let mut visits = Visits::default();
    while !stop.is_cancelled() {
        match visit(node, HOST).await {
            Ok(answer) if answer.is_ok() => {
                let (_, rest) = answer.body.split_once("Kettle: ").expect("it has a price");
                let price = rest.split(' ').next().unwrap_or_default();
                *visits.prices.entry(price.to_owned()).or_default() += 1;
                visits.slowest = visits.slowest.max(answer.elapsed);
            }
            other => visits.failures.push(format!("{}: {other:?}", node.name())),
        }
    }
    visits
}

/// Deploys editions 2 to 11, fails with two more, and returns to edition 10.
async fn release_ten_times_and_roll_back(shop: &Shop) {
    let sandbox = &shop.sandbox;
    let user = &shop.user;
    for edition in 2..=11 {
        write_edition(shop, "shop", edition);
        let began = Instant::now();
        user.stdout("shop", "up").await;
        println!("release {edition} took {:.1?}", began.elapsed());
        wait_edition_on_all_nodes(sandbox, edition).await;
    }
    write_edition(shop, "shop", 0);
    assert_fails(user, "shop", "up", 1, "the price of Kettle is 0").await;
    write_edition(shop, "shop", 12);
    user.edit("shop/web/main.py", "{\"ok\": True}", "{\"ok\": 1 // 0}");
    assert_fails(user, "shop", "up", 1, "GET /healthz answered 500").await;
    wait_edition_on_all_nodes(sandbox, 11).await;

    let began = Instant::now();
    user.stdout("shop", "rollback").await;
    println!("the rollback took {:.1?}", began.elapsed());
    wait_edition_on_all_nodes(sandbox, 10).await;
}

/// Starts the cluster, with edition 1 in service.
async fn start() -> Shop {
    // Tokens expire during the deploys.
    let nodes = Sandbox::builder().env("HEARTH_AUTH__TOKEN_TTL", "1m");
    let shop = Box::pin(Shop::start(nodes.nodes(3))).await;
    write_edition(&shop, "shop", 1);
    shop.user.stdout("shop", "up").await;
    wait_edition_on_all_nodes(&shop.sandbox, 1).await;
    shop
}

#[tokio::test(flavor = "multi_thread")]
async fn long_ten_releases_broken_ones_and_a_rollback_fail_no_request() {
    let shop = start().await;
    let nodes = shop.sandbox.nodes();
    let stop = CancellationToken::new();
    let callers = nodes.iter().cycle().take(CALLERS);
    let callers = join_all(callers.map(|node| visit_until(node, &stop)));
    let deploys = async {
        Box::pin(release_ten_times_and_roll_back(&shop)).await;
        stop.cancel();
    };
    let began = Instant::now();
    let (all, ()) = join(callers, deploys).await;

    let mut sum = Visits::default();
    for visits in all {
        for (price, count) in visits.prices {
            *sum.prices.entry(price).or_default() += count;
        }
        sum.failures.extend(visits.failures);
        sum.slowest = sum.slowest.max(visits.slowest);
    }
    println!(
        "{CALLERS} callers in {:.1?}: {} requests succeeded, {} failed; the slowest took {:.1?}; pages by price: {:?}",
        began.elapsed(),
        sum.prices.values().sum::<usize>(),
        sum.failures.len(),
        sum.slowest,
        sum.prices
    );
    let first: Vec<_> = sum.failures.iter().take(5).collect();
    assert!(first.is_empty(), "{first:#?}");
    let mut expected: Vec<_> = (1..=11).map(|edition| format!("{edition}.00")).collect();
    expected.sort();
    assert_eq!(sum.prices.into_keys().collect::<Vec<_>>(), expected);
}

/// Deploys the edition with the number of the next release. At a step of that release, kills the command and perhaps its node.
/// Returns the release when it has ended.
async fn interrupt(shop: &Shop, number: u64, step: &str, kills_node: bool) -> Value {
    write_slow_edition(shop, "shop", number);
    let observer = shop.sandbox.node(1);
    let is_at_step = |release: &Value| {
        let current = release["step"].as_str();
        current.is_some_and(|current| current.starts_with(step))
    };
    let kill = async {
        wait_release(&observer, number, is_at_step).await;
        if kills_node {
            shop.sandbox.node(0).kill9();
        }
    };
    // A command that is dropped gets SIGKILL.
    tokio::select! {
        output = shop.user.hearth("shop", "up") => panic!("no step {step:?}: {}", printed(&output)),
        () = kill => {}
    }
    let began = Instant::now();
    let has_ended = |release: &Value| release["status"] == "live" || release["status"] == "failed";
    let release = wait_release(&observer, number, has_ended).await;
    let killed = if kills_node { "node" } else { "command" };
    let status = &release["status"];
    let elapsed = began.elapsed();
    println!(
        "kill -9 of the {killed} at {step:?}: release {number} is {status} after {elapsed:.1?}"
    );
    release
}

#[tokio::test(flavor = "multi_thread")]
async fn long_kill_of_the_command_or_its_node_leaves_one_release_whole() {
    let shop = start().await;
    let sandbox = &shop.sandbox;
    let mut number = 1;
    for step in STEPS {
        number += 1;
        let release = Box::pin(interrupt(&shop, number, step, false)).await;
        assert_eq!(release["status"], "live", "{release}");
        wait_edition_on_all_nodes(sandbox, number).await;
    }
    let mut live = number;
    for step in STEPS {
        number += 1;
        let release = Box::pin(interrupt(&shop, number, step, true)).await;
        if release["status"] == "live" {
            live = number;
        }
        wait_edition_on_all_nodes(sandbox, live).await;
        sandbox.node(0).restart();
        sandbox.wait_settled().await;
        wait_edition_on_all_nodes(sandbox, live).await;
    }
    shop.user.stdout("shop", "up").await;
    wait_edition_on_all_nodes(sandbox, number).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn long_one_of_two_deploys_at_once_wins_whole() {
    let shop = start().await;
    let bob = member(&shop.sandbox, 1, "bob").await;
    for (ours, theirs) in [(2, 3), (4, 5), (6, 7)] {
        write_slow_edition(&shop, "shop", ours);
        write_slow_edition(&shop, "bob", theirs);
        // With the images built, both commands ask for their release at about the same time.
        shop.user.stdout("shop", "build").await;
        bob.stdout("bob", "build").await;
        let (first, second) = join(shop.user.hearth("shop", "up"), bob.hearth("bob", "up")).await;
        let (edition, winner, loser) = if first.status.success() {
            (ours, first, second)
        } else {
            (theirs, second, first)
        };
        assert!(winner.status.success(), "{}", printed(&winner));
        assert_eq!(loser.status.code(), Some(1), "{}", printed(&loser));
        assert_contains(&printed(&loser), &["is under way"]);
        println!("of editions {ours} and {theirs}, {edition} won");
        wait_edition_on_all_nodes(&shop.sandbox, edition).await;
    }
}
