//! examples/shop on three nodes, in containers that are built without a registry.
//!
//! Its steps get another base image: the Python of `scripts/lambda-images.sh` with the shop's packages, which pip fetches
//! before the build. The nodes share the engine that builds the images.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use cluster_tests::program::library;
use cluster_tests::{Builder, Sandbox};
use tokio::process::Command;

use super::{log_in, operator};
use crate::new::user::{User, printed};

pub(super) const HOST: &str = "shop.example.com";

const FILES: [&str; 13] = [
    "checkout/main.py",
    "checkout/requirements.txt",
    "hearth.toml",
    "report/main.py",
    "report/requirements.txt",
    "web/catalog.py",
    "web/hearth.py",
    "web/main.py",
    "web/page.html",
    "web/requirements.txt",
    "worker/hearth.py",
    "worker/main.py",
    "worker/requirements.txt",
];

const BASE_DOCKERFILE: &str = "FROM hearth-lambda-python:3.12
COPY .packages /packages
COPY pip /bin/pip
ENV PATH=/var/lang/bin:/bin PYTHONPATH=/packages
ENTRYPOINT []
";

/// Replaces pip: checks that the image has the packages of the list.
const PIP: &str =
    "#!/bin/sh\n! grep -vxFf /packages/requirements.txt requirements.txt | grep -v ^#\n";

/// A cluster, and a member of the spaces `default` and `staging` with a copy of the example in the directory `shop`.
pub(super) struct Shop {
    pub(super) sandbox: Sandbox,
    /// Uses the first node.
    pub(super) user: User,
    pub(super) base_image: String,
}

impl Shop {
    pub(super) async fn start(nodes: Builder) -> Self {
        let sandbox = nodes.containers().auth_required().start().await;
        let user = member(&sandbox, 0, "ada").await;
        let admin = operator(&sandbox, &sandbox.node(0));
        for space in ["default", "staging"] {
            let allow = format!("space set --space {space} --domains *.example.com");
            admin.stdout("", &allow).await;
        }
        let shop = Self {
            base_image: format!("hearth-test-shop-base:{}", sandbox.id()),
            sandbox,
            user,
        };
        shop.build_base_image().await;
        shop.check_out("shop");
        shop
    }

    /// Writes the files of the example to a directory, over those that are there.
    pub(super) fn check_out(&self, dir: &str) {
        for file in FILES {
            let text = example_file(file).replace("python:3.14-alpine", &self.base_image);
            self.user.create(&format!("{dir}/{file}"), &text);
        }
    }

    async fn build_base_image(&self) {
        let user = &self.user;
        let dir = self.user.dir.join("base");
        user.create("base/install.sh", &example_file("web/install.sh"));
        let lists = ["web/requirements.txt", "checkout/requirements.txt"].map(example_file);
        user.create("base/requirements.txt", &lists.concat());
        // The packages must be for the Python of the image.
        let path = std::env::var("PATH").expect("PATH is set");
        let path = format!("{}:{path}", library("venv/bin").display());
        let mut install = Command::new("sh");
        install.arg("install.sh").env("PATH", path);
        // The suite reaches no registry. `scripts/test-system.sh --all` has downloaded the packages.
        install
            .env("PIP_NO_INDEX", "1")
            .env("PIP_FIND_LINKS", library("shop-wheels"));
        let installed = user.run("base", install).await;
        assert!(installed.status.success(), "{}", printed(&installed));

        user.create("base/Dockerfile", BASE_DOCKERFILE);
        user.create("base/pip", PIP);
        let all = Permissions::from_mode(0o755);
        fs::set_permissions(dir.join("pip"), all).expect("make it a program");
        let dir = dir.to_str().expect("temporary directories are UTF-8");
        let build = ["build", "--tag", self.base_image.as_str(), dir];
        self.sandbox.engine().docker(&build).await;
    }
}

/// Creates a member of both spaces, who uses one node and the engine of the suite.
pub(super) async fn member(sandbox: &Sandbox, place: usize, name: &str) -> User {
    let node = sandbox.node(place);
    let user = log_in(sandbox, &node, name, "member").await;
    let admin = operator(sandbox, &node);
    for space in ["default", "staging"] {
        let join = format!("admin join {name}@example.com --space {space}");
        admin.stdout("", &join).await;
    }
    user.with("HEARTH_SPACE", "default")
        .with("DOCKER_HOST", sandbox.engine().host())
}

fn example_file(name: &str) -> String {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../examples/shop");
    fs::read_to_string(dir.join(name)).unwrap_or_else(|error| panic!("{name}: {error}"))
}
