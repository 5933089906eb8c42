//! A sample application.

use std::path::Path;

use manifest::{Application, Project};

pub(crate) const SHOP: &str = r#"app = "shop"
[functions.web]
domains = ["shop.example.com"]
[environments.staging]
space = "staging"
functions.web.domains = ["staging.example.com"]
"#;

pub(crate) fn application(text: &str, environment: Option<&str>) -> Application {
    match Project::parse(Path::new("/shop"), "f".to_owned(), text, environment).unwrap() {
        Project::Application(application) => *application,
        Project::Function(_) => panic!("{text} is a single function"),
    }
}
