use std::fs;

use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;

mod safety;

/// A project in a directory named `shop`. The first file is `compose.yaml`.
struct Sample(TempDir);

impl Sample {
    fn new(compose: &str, others: &[(&str, &str)]) -> Self {
        let sample = Self(tempfile::tempdir().unwrap());
        for (name, content) in [("compose.yaml", compose)].iter().chain(others) {
            let path = sample.dir().join(name);
            fs::create_dir_all(parent(&path)).unwrap();
            fs::write(path, content).unwrap();
        }
        sample
    }

    fn dir(&self) -> PathBuf {
        self.0.path().join("shop")
    }

    fn convert(&self) -> Result<Conversion, Error> {
        convert(&Input {
            dir: self.dir(),
            ..Input::default()
        })
    }
}

/// Returns the conversion and its `functions` table.
fn converted(compose: &str, others: &[(&str, &str)]) -> (Conversion, Value) {
    let conversion = Sample::new(compose, others).convert().unwrap();
    let manifest: Value = toml::from_str(&conversion.manifest).unwrap();
    (conversion, manifest["functions"].clone())
}

#[track_caller]
fn assert_any(lines: &[String], expected: &str) {
    assert!(
        lines.iter().any(|line| line.contains(expected)),
        "{expected} is not in {lines:#?}"
    );
}

#[test]
fn scratch_directories_become_temporary_and_data_does_not() {
    for (service, expected) in [
        ("{image: 'redis:7', tmpfs: /data}", json!(["/data"])),
        ("{image: 'redis:7'}", Value::Null),
        ("{image: 'postgres:17', command: ./start.sh}", Value::Null),
        ("{image: 'mongo:8'}", json!(["/data/configdb"])),
        ("{image: 'mongo:8', volumes: [/data]}", Value::Null),
        (
            "{image: 'postgres:17', command: 'psql -h db'}",
            json!(["/var/lib/postgresql/data"]),
        ),
    ] {
        let (_, functions) = converted(&format!("services: {{one: {service}}}"), &[]);
        assert_eq!(functions["one"]["temporary"], expected, "{service}");
    }
}

#[test]
fn project_name_is_a_variable_as_in_compose() {
    let service = "services: {one: {image: '${COMPOSE_PROJECT_NAME}/app', environment: [COMPOSE_PROJECT_NAME]}}";
    for (name, env, expected) in [
        ("", "", "shop"),
        ("name: my_site\n", "", "my_site"),
        ("name: my_site\n", "COMPOSE_PROJECT_NAME=other", "other"),
    ] {
        let (_, functions) = converted(&format!("{name}{service}"), &[(".env", env)]);
        assert_eq!(functions["one"]["image"]["from"], format!("{expected}/app"));
        assert_eq!(functions["one"]["env"]["COMPOSE_PROJECT_NAME"], expected);
    }
}

#[test]
fn name_without_a_value_unsets_the_variable_of_an_env_file() {
    let compose = "services: {one: {image: app, env_file: one.env, environment: [LEVEL]}}";
    let (_, functions) = converted(compose, &[("one.env", "LEVEL=1\nOTHER=2\n")]);
    assert_eq!(functions["one"]["env"], json!({"OTHER": "2"}));
}

#[test]
fn no_service_keeps_a_timeout_of_30_seconds_and_other_limits_have_notes() {
    let compose = "services:
  web: {image: app, ports: ['80:8000'], pids_limit: 5000}
  cache: {image: memcached}
";
    let (conversion, functions) = converted(compose, &[]);
    assert_eq!(functions["web"]["limits"]["timeoutMs"], 900_000);
    for name in ["web", "cache"] {
        assert_eq!(functions[name]["limits"]["startTimeoutSeconds"], 120);
    }
    for expected in ["1 CPU", "limits.timeoutMs", "at most 1024 threads"] {
        assert_any(&conversion.notes, expected);
    }
}

#[test]
fn pgadmin_keeps_the_port_that_it_has_in_compose() {
    for (environment, expected) in [("[]", "80"), ("[PGADMIN_LISTEN_PORT=5050]", "5050")] {
        let service = format!("{{image: dpage/pgadmin4, environment: {environment}}}");
        let (_, functions) = converted(&format!("services: {{one: {service}}}"), &[]);
        assert_eq!(functions["one"]["env"]["PGADMIN_LISTEN_PORT"], expected);
    }
}

const SHOP: &str = include_str!("../../samples/shop/compose.yaml");

const SHOP_FILES: [(&str, &str); 3] = [
    ("Dockerfile", include_str!("../../samples/shop/Dockerfile")),
    ("init.sql", include_str!("../../samples/shop/init.sql")),
    (".env", include_str!("../../samples/shop/.env")),
];

/// Converts a directory of `samples/`, and compares the manifest and the notes with the snapshots in it.
fn convert_sample(name: &str) -> (Conversion, Value) {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("samples")
        .join(name);
    let conversion = convert(&Input {
        dir: dir.clone(),
        ..Input::default()
    })
    .unwrap();
    let mut notes = String::new();
    for (kind, lines) in [
        ("problem", &conversion.problems),
        ("note", &conversion.notes),
        ("secret", &conversion.secret_commands),
    ] {
        notes.extend(lines.iter().map(|line| format!("{kind}: {line}\n")));
    }
    insta::with_settings!({snapshot_path => dir, prepend_module_to_snapshot => false, omit_expression => true}, {
        insta::assert_snapshot!("manifest", conversion.manifest);
        insta::assert_snapshot!("notes", notes);
    });
    let manifest: Value = toml::from_str(&conversion.manifest).unwrap();
    (conversion, manifest["functions"].clone())
}

#[test]
fn typical_application_converts_completely() {
    let (conversion, functions) = convert_sample("shop");
    assert_eq!(conversion.problems, [""; 0]);
    assert_eq!(functions["web"]["domains"], json!(["shop.localhost"]));
    assert_eq!(functions["web"]["needs"], json!(["migrate", "db"]));
    assert_eq!(functions["db"]["domains"], Value::Null);
    assert_eq!(
        functions["db"]["volumes"]["db-data"]["path"],
        "/var/lib/postgresql/data"
    );
    assert_eq!(
        functions["migrate"]["release"],
        json!(["./manage.py", "migrate"])
    );
    assert!(!conversion.manifest.contains("hunter2"));
}

#[test]
fn blank_password_is_generated_and_blank_outside_key_stays_empty() {
    let compose = r"
services:
  db:
    image: postgres:17
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD}
  web:
    image: web
    environment:
      DATABASE_URL: postgres://postgres:${DB_PASSWORD}@db/shop
      STRIPE_KEY: ${STRIPE_KEY}
";
    let (conversion, functions) = converted(compose, &[(".env", "DB_PASSWORD=\nSTRIPE_KEY=\n")]);
    let manifest = &conversion.manifest;
    assert!(
        manifest.contains("secrets.DB_PASSWORD.generate = true"),
        "{manifest}"
    );
    assert_eq!(functions["web"]["env"]["STRIPE_KEY"], "");
    assert!(conversion.secret_commands.is_empty(), "{manifest}");
}

#[test]
fn encodings_of_windows_give_the_same_manifest() {
    let sample = Sample::new(SHOP, &SHOP_FILES);
    let expected = sample.convert().unwrap().manifest;
    let windows = format!("\u{feff}{}", SHOP.replace('\n', "\r\n"));
    let utf_16 = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [windows.into_bytes(), utf_16] {
        fs::write(sample.dir().join("compose.yaml"), bytes).unwrap();
        assert_eq!(sample.convert().unwrap().manifest, expected);
    }
}

#[test]
fn only_a_single_public_web_port_gets_a_domain() {
    let service = |name: &str, image: &str, port: &str| {
        format!("  {name}: {{ image: {image}, ports: [{port}] }}\n")
    };
    let private = [
        service("admin", "adminer", "'127.0.0.1:8080:8080'"),
        service("ipv6", "a", "'[::1]:81:80'"),
        service("long", "a", "{ target: 80, host_ip: 10.0.0.1 }"),
        service("search", "elasticsearch:9", "9200"),
        service("wrapped", "clickhouse, command: ./run.sh", "8123"),
        service("custom", "a", "'15432:5432'"),
    ];
    let one = format!(
        "services:\n{}{}",
        private.concat(),
        service("web", "a", "'0.0.0.0:80:3000', '443:443'")
    );
    let with_domains = |functions: &Value| -> Vec<String> {
        let all = functions.as_object().unwrap().iter();
        all.filter(|(_, function)| function.get("domains").is_some())
            .map(|(name, _)| name.clone())
            .collect()
    };
    let (conversion, functions) = converted(&one, &[]);
    assert_eq!(with_domains(&functions), ["web"]);
    assert_eq!(conversion.problems, [""; 0]);

    let sample = Sample::new(&(one + &service("api", "a", "4000")), &[]);
    let manifest = sample.convert().unwrap().manifest;
    assert!(
        !manifest.contains("\ndomains")
            && manifest.contains("# domains = [\"api.shop.localhost\"]")
    );
    let edited = manifest
        .replace("# domains", "domains")
        .replace("# compress", "compress");
    Project::parse(&sample.dir(), FILE.to_owned(), &edited, None).unwrap();
}

#[test]
fn ports_are_found_where_other_services_use_them() {
    let compose = r"
services:
  proxy:
    image: nginx
    ports: [80]
    volumes: [./nginx.conf:/etc/nginx/nginx.conf]
  api:
    image: a
    environment: { CACHE_HOST: cache, CACHE_PORT: 6380, BASKET: 'http://basket.api/', LOST_HOST: lost }
  cache: { image: redis, command: redis-server --port 6380 }
  backup: { image: 'postgres:17', command: sh backup.sh }
  basket.api: { image: a }
  lost: { image: a }
";
    let (conversion, functions) =
        converted(compose, &[("nginx.conf", "proxy_pass http://api:3000;")]);
    let ports =
        ["api", "cache", "basket.api", "backup"].map(|name| functions[name]["port"].clone());
    assert_eq!(json!(ports), json!([3000, 6380, 80, null]));
    assert_eq!(functions["proxy"]["needs"], json!(["api", "cache"]));
    assert_eq!(
        functions["api"]["env"]["BASKET"],
        "http://basket.api.internal/"
    );
    assert!(conversion.problems.is_empty() && functions["lost"]["ports"] == "all");
}

#[test]
fn files_are_merged_as_compose_merges_them() {
    let compose = r"
include: [parts/cache.yaml]
services:
  web:
    extends: { file: parts/base.yaml, service: base }
    environment: [B=2, C=2]
    command: [old, command]
    ports: [22]
    user: root
    volumes: [old:/data]
  debug: { image: a, profiles: [debug] }
";
    let changes = r"
services:
  web:
    environment: { C: 3 }
    command: [new]
    ports: !override ['${WEB_PORT}']
    user: !reset null
    volumes: [{ type: volume, source: new, target: /data/ }]
";
    let base = "services:\n  base: { image: a, environment: { A: 1, B: 1 }, volumes: ['./a.conf:/a.conf'] }";
    let files = [
        ("compose.override.yaml", changes),
        (".env", "WEB_PORT=8000"),
        ("parts/base.yaml", base),
        ("parts/a.conf", ""),
        ("parts/.env", "TAG=7"),
        (
            "parts/cache.yaml",
            "services:\n  cache: { image: 'redis:$TAG' }",
        ),
    ];
    let (conversion, functions) = converted(compose, &files);
    let web = &functions["web"];
    assert_eq!(conversion.functions, ["cache", "web"]);
    assert_eq!(conversion.problems, [""; 0]);
    assert_eq!(functions["cache"]["image"]["from"], "redis:7");
    assert_eq!(web["env"], json!({"A": "1", "B": "2", "C": "3"}));
    assert_eq!(
        json!([web["command"], web["port"], web["sandbox"]["user"]]),
        json!([["new"], 8000, null])
    );
    assert_eq!(
        web["volumes"],
        json!({"new": {"path": "/data", "sizeMb": 2048}})
    );
    assert_eq!(web["files"], json!({"/a.conf": "parts/a.conf"}));
    assert_any(
        &conversion.notes,
        "services.debug: the service is left out; add it with --profile debug",
    );
    let sample = Sample::new(compose, &files);
    let input = Input {
        dir: sample.dir(),
        profiles: vec!["debug".to_owned()],
        ..Input::default()
    };
    assert_eq!(
        convert(&input).unwrap().functions,
        ["cache", "web", "debug"]
    );
}

#[test]
fn one_shot_services_keep_their_volumes_and_entry_points() {
    let (_, functions) = convert_sample("one-shot");
    assert_eq!(
        functions["init"]["release"],
        json!(["chown", "app", "/data"])
    );
    assert_eq!(functions["init"]["volumes"], functions["web"]["volumes"]);
    assert_eq!(
        json!([
            functions["seed"]["releaseEntrypoint"],
            functions["seed"]["release"]
        ]),
        json!([true, ["--all"]])
    );
    assert_eq!(functions["web"]["needs"], json!(["init", "seed"]));
}

#[test]
fn messages_name_the_default_and_the_private_ports() {
    let compose = "
services:
  db:
    image: postgres
    environment:
      POSTGRES_PASSWORD: ${DB_PASSWORD:-changeme}
    ports: ['5432:5432', '127.0.0.1:7000-7002:7000-7002']
  web:
    build: .
    ports: ['127.0.0.1:8080:8000']
";
    let files = [
        ("Dockerfile", "FROM a"),
        (".env.local", "API_TOKEN=hunter22"),
    ];
    let (conversion, _) = converted(compose, &files);
    assert_eq!(
        conversion.secret_commands,
        [
            "hearth secret set DB_PASSWORD --space shop  # choose a value; the default at compose.yaml:6 is not copied"
        ]
    );
    for expected in [
        "port 5432 stays private, because it belongs to a database",
        "the port range 7000-7002 stays private, because it is bound",
        "port 8000 stays private, because it is bound",
    ] {
        assert_any(&conversion.notes, expected);
    }
    let (_, _, excluded) = &conversion.builds[0];
    assert_eq!(*excluded, [".env.local", "compose.yaml"].map(PathBuf::from));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn damaged_file_converts_or_names_itself(start in 0..SHOP.len(), len in 0..8_usize, text in "[ä$:{}@/'\"*&!= \n\\[\\]-]{0,3}") {
        let compose = format!("{}{text}{}", &SHOP[..start], &SHOP[SHOP.len().min(start + len)..]);
        match Sample::new(&compose, &SHOP_FILES).convert() {
            Ok(conversion) => prop_assert!(!conversion.manifest.contains("sk_live") && !conversion.manifest.contains("\\u0000")),
            Err(failure) => prop_assert!(failure.message.starts_with("compose.yaml"), "{}", failure.message),
        }
    }
}
