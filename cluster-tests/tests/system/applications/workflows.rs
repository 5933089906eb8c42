//! Waiting workflows keep their images through deploys: the shop's checkout, and a single function.

use cluster_tests::Sandbox;

use super::shop::Shop;
use super::visitors::wait_printed;

#[tokio::test(flavor = "multi_thread")]
async fn long_checkout_waits_through_a_release_and_ships_or_refunds() {
    let shop = Box::pin(Shop::start(Sandbox::builder().nodes(3))).await;
    let user = &shop.user;
    user.stdout("shop", "up").await;
    let mut orders = Vec::new();
    for (answer, result) in [("complete", "shipped\n"), ("fail", "refunded\n")] {
        let line = r#"invoke checkout --async --payload {"order":"A-17","cents":2900}"#;
        let id = user.stdout("", line).await.trim_end().to_owned();
        wait_printed(user, &format!("execution show {id}"), "CALLBACK").await;
        orders.push((id, answer, result));
    }

    // The waiting executions keep the code that they began with.
    user.edit(
        "shop/checkout/main.py",
        r#"return "shipped""#,
        r#"return "sent""#,
    );
    user.stdout("shop", "up").await;
    for (id, answer, result) in orders {
        user.stdout("", &format!("execution {answer} {id}")).await;
        assert_eq!(
            user.stdout("", &format!("execution wait {id}")).await,
            result
        );
        let logs = user.stdout("", &format!("execution logs {id}")).await;
        assert_eq!(logs.matches("charged 2900 cents").count(), 1, "{logs}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_single_workflow_keeps_its_image_through_deploys() {
    let shop = Box::pin(Shop::start(Sandbox::builder().nodes(1))).await;
    let user = &shop.user;
    user.stdout("", "new --lang python --workflow order").await;
    user.edit("order/hearth.toml", "python:3.14-alpine", &shop.base_image);
    // The stand-in for pip knows only the lines of the shop.
    user.create("order/requirements.txt", "awslambdaric==4.2.2\n");
    user.stdout("order", "up --no-invoke").await;
    let line = r#"invoke order --async --payload {"order":"A-17"}"#;
    let id = user.stdout("", line).await.trim_end().to_owned();
    wait_printed(user, &format!("execution show {id}"), "status: waiting").await;

    for _ in 0..4 {
        user.edit("order/main.py", "parcel-", "parcel-new-");
        user.stdout("order", "up --no-invoke").await;
    }
    let versions = user.stdout("", "version list order").await;
    let rows = versions.lines().skip(1);
    let numbers: Vec<_> = rows.filter_map(|row| row.split(' ').next()).collect();
    assert_eq!(numbers, ["1", "3", "4", "5"], "{versions}");
    user.stdout("", &format!("execution complete {id}")).await;
    let result = user.stdout("", &format!("execution wait {id}")).await;
    assert!(result.contains("parcel-A-17"), "{result}");
}
