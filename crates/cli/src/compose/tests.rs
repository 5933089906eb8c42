use std::fs;

use proptest::prelude::*;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::*;
use crate::testing::run_line;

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

    fn convert(&self) -> Result<Conversion, Failure> {
        convert(&Input {
            dir: self.dir(),
            ..Input::default()
        })
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.dir().join(name)).unwrap()
    }

    fn init(&self, flags: &str) -> crate::testing::Outcome {
        run_line(&format!("init {flags} {}", self.dir().display()), "", false)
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

const SHOP: &str = r#"
x-app: &app
  build: .
  environment:
    DATABASE_URL: postgres://shop:${DB_PASSWORD}@database/shop
    SECRET_KEY: ${SECRET_KEY}
    STRIPE_KEY: ${STRIPE_KEY}
    VERSION: 1.10
  volumes: [".:/app", "./uploads:/app/uploads"]
services:
  web:
    <<: *app
    ports: ["80:8000"]
    depends_on:
      migrate: { condition: service_completed_successfully }
  tasks:
    <<: *app
    command: celery worker -Q 'a b' ${FLAGS} '#1'
  migrate:
    build: .
    command: ./manage.py migrate
    depends_on: [db]
  db:
    image: postgres:17
    container_name: database
    shm_size: 1g
    ports: ["5432:5432"]
    environment: ["POSTGRES_PASSWORD=${DB_PASSWORD}"]
    volumes: ["./init.sql:/docker-entrypoint-initdb.d/init.sql:ro"]
    healthcheck:
      test: pg_isready -U $${POSTGRES_USER}
"#;

const SHOP_FILES: [(&str, &str); 3] = [
    ("Dockerfile", "FROM python\nEXPOSE 8000"),
    ("init.sql", "SELECT 1;"),
    (".env", "STRIPE_KEY=sk_live_1\n"),
];

#[test]
fn typical_application_converts_completely() {
    let (conversion, functions) = converted(SHOP, &SHOP_FILES);
    assert_eq!(conversion.problems, [""; 0]);
    assert_eq!(
        functions["web"],
        json!({
            "domains": ["shop.localhost"], "compress": true, "port": 8000, "ports": [8000], "scaling": {"min": 1},
            "needs": ["migrate", "db"], "limits": {"memoryMb": 512, "startTimeoutSeconds": 300},
            "volumes": {"web-uploads": {"path": "/app/uploads", "sizeMb": 2048, "shared": true}},
            "env": {"DATABASE_URL": {"template": "postgres://shop:${DB_PASSWORD|url}@db/shop"}, "VERSION": "1.10"},
            "secrets": [{"name": "SECRET_KEY", "env": "SECRET_KEY"}, {"name": "STRIPE_KEY", "env": "STRIPE_KEY"}],
        })
    );
    assert_eq!(
        functions["db"],
        json!({
            "image": {"from": "postgres:17"}, "worker": true, "port": 5432,
            "health": {"command": ["/bin/sh", "-c", "pg_isready -U ${POSTGRES_USER}"]},
            "limits": {"memoryMb": 1536, "shmMb": 1024, "startTimeoutSeconds": 300},
            "volumes": {"db-data": {"path": "/var/lib/postgresql/data", "sizeMb": 2048}},
            "files": {"/docker-entrypoint-initdb.d/init.sql": "init.sql"},
            "secrets": [{"name": "DB_PASSWORD", "env": "POSTGRES_PASSWORD"}],
        })
    );
    assert_eq!(
        functions["tasks"]["command"],
        json!(["celery", "worker", "-Q", "a b", "#1"])
    );
    assert_eq!(functions["tasks"]["port"], Value::Null);
    assert_eq!(
        functions["migrate"]["release"],
        json!(["./manage.py", "migrate"])
    );
    assert!(
        conversion.manifest.contains(
            "secrets.DB_PASSWORD.generate = true\nsecrets.SECRET_KEY.generate = true\n\n"
        )
    );
    assert_eq!(
        conversion.secret_commands,
        ["grep -E '^(STRIPE_KEY)=' .env | hearth secret import -"]
    );
    assert_any(
        &conversion.notes,
        "uploads becomes a volume, which starts empty",
    );
    assert_any(&conversion.notes, "have no value, as in Compose: FLAGS");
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
fn no_password_is_written_or_printed() {
    let compose = r#"
services:
  app:
    build: { context: ., args: { NPM_TOKEN: hunter21, MODE: production } }
    env_file: app.env
    command: [run, --db-password, hunter22, hunter23, "--api-key=hunter 24"]
    environment:
      DB_URL: mysql://root:hunter23@db/a
      SMTP_PASS: ${MAIL:-hunter25}
      OTHER: ${FROM_FILE_TOKEN}
      MISSING: ${MAILGUN_API_KEY}
    volumes: ["./conf:/etc/app:ro", "./.env:/app/.env"]
    secrets: [tls]
  db:
    image: mariadb
    environment: { MARIADB_ROOT_PASSWORD: hunter23 }
    healthcheck: { test: [CMD, mysqladmin, ping, -phunter23] }
secrets:
  tls: { file: tls.pem }
"#;
    let files = [
        ("Dockerfile", "FROM a\nCOPY . ."),
        (".env", "FROM_FILE_TOKEN=hunter26"),
        (
            "app.env",
            "JWT_SECRET=\"hunter27\"\nCACHE=redis://:hunter28@cache",
        ),
        ("tls.pem", "hunter29"),
        ("conf/app.ini", "password = hunter20"),
        ("conf/log.ini", "level = info\n# password = sample"),
    ];
    let sample = Sample::new(compose, &files);
    let outcome = sample.init("--compose");
    let manifest = sample.read(FILE);
    let everything = format!("{manifest}{}{}", outcome.out, outcome.err);
    assert!(!everything.contains("hunter"), "{everything}");
    assert_eq!(outcome.code, 1);
    for expected in [
        "mysql://root:${MARIADB_ROOT_PASSWORD|url}@db/a",
        "{ template = \"-p${MARIADB_ROOT_PASSWORD}\" }",
        "hearth secret set MARIADB_ROOT_PASSWORD  # the value of MARIADB_ROOT_PASSWORD at compose.yaml:16",
        "hearth secret set MAILGUN_API_KEY  # it has no value yet",
        "hearth secret set tls --file tls.pem",
        "compose.yaml:4: services.app.build: the argument NPM_TOKEN is left out",
        "conf/app.ini seems to contain a password",
        "files.\"/etc/app/log.ini\" = \"conf/log.ini\"",
    ] {
        assert!(
            everything.contains(expected),
            "{expected} is not in {everything}"
        );
    }
    assert!(!manifest.contains("\"/etc/app\"") && !manifest.contains("generate"));
    let ignored = sample.read(".dockerignore");
    for name in [
        ".env",
        "app.env",
        "tls.pem",
        "conf/app.ini",
        "compose.yaml",
        ".hearth",
        "hearth.toml",
    ] {
        assert!(
            ignored.lines().any(|line| line == name),
            "{name} is not in {ignored}"
        );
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
    assert_any(
        &conversion.problems,
        "services.lost.expose: other services connect to this one",
    );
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
    let outcome = Sample::new(compose, &files).init("--profile debug");
    assert!(outcome.out.contains("cache, web, debug"), "{outcome:?}");
}

#[test]
fn one_shot_services_keep_their_volumes_and_entry_points() {
    let compose = r"
services:
  init: { image: a, entrypoint: [chown, app, /data], volumes: [data:/data] }
  seed: { image: a, command: [--all] }
  web: { image: a, volumes_from: [init], depends_on: [init, seed] }
";
    let (_, functions) = converted(compose, &[]);
    assert_eq!(
        functions["init"]["release"],
        json!(["chown", "app", "/data"])
    );
    assert_eq!(functions["init"]["volumes"], functions["web"]["volumes"]);
    assert_eq!(
        json!([functions["seed"]["trial"], functions["seed"]["command"]]),
        json!([true, ["--all"]])
    );
    assert_eq!(functions["web"]["needs"], json!(["init", "seed"]));
}

#[test]
fn missing_features_name_file_service_and_key() {
    for (key, value) in [
        ("volumes", "[/var/run/docker.sock:/var/run/docker.sock]"),
        ("volumes", "[./missing.conf:/etc/a.conf]"),
        ("volumes", "['/:/host:ro']"),
        ("devices", "[/dev/dri]"),
        ("ports", "['2222:22']"),
        ("ports", "[53/udp]"),
        ("ports", "[7000-7010]"),
        ("privileged", "true"),
        ("network_mode", "host"),
        (
            "deploy",
            "{ resources: { reservations: { devices: [{ capabilities: [gpu] }] } } }",
        ),
    ] {
        let sample = Sample::new(
            &format!("services:\n  web:\n    image: a\n    {key}: {value}"),
            &[],
        );
        let outcome = sample.init("");
        let expected = format!("compose.yaml:4: services.web.{key}: ");
        assert!(
            outcome.code == 1 && outcome.err.contains(&expected),
            "{value}: {outcome:?}"
        );
        assert!(
            sample
                .read(FILE)
                .contains(&format!("# NOT CONVERTED: {expected}"))
        );
    }
}

#[test]
fn bad_input_names_file_and_line_and_writes_nothing() {
    let aliases =
        (1..30).map(|level| format!("x-{level}: &a{level} [*a{0}, *a{0}, *a{0}]\n", level - 1));
    let bomb = format!("x-0: &a0 [a]\n{}", aliases.collect::<String>());
    let web = |rest: &str| format!("services:\n  web:\n    image: a\n    {rest}");
    for (compose, expected) in [
        (web("environment: { PASSWORD: \"hunter2 }"), "invalid YAML"),
        (
            web("image: b"),
            "compose.yaml:4: the key image appears twice",
        ),
        (
            web("enviroment: {}"),
            "compose.yaml:4: services.web.enviroment: unknown key; the nearest is \"environment\"",
        ),
        (
            web("ports: [70000]"),
            "compose.yaml:4: services.web.ports: the port is not valid",
        ),
        (
            web("extends: web"),
            "compose.yaml:4: services.web.extends: the references form a cycle",
        ),
        (
            web("depends_on: [db]"),
            "compose.yaml:4: services.web.depends_on: the service db does not exist",
        ),
        (
            web("env_file: a.env"),
            "compose.yaml:4: services.web.env_file: cannot read a.env",
        ),
        (
            web("secrets: [key]"),
            "compose.yaml:4: services.web.secrets: key is not defined",
        ),
        (
            web("user: ${NO_SUCH_USER:?}"),
            "compose.yaml:4: services.web.user: the required variable NO_SUCH_USER",
        ),
        (
            "include: [compose.yaml]".to_owned(),
            "compose.yaml:1: the references form a cycle",
        ),
        ("a: &a [*a]".to_owned(), "compose.yaml:1: "),
        ("[".repeat(100), "compose.yaml:1: "),
        (String::new(), "compose.yaml:1: the file is empty"),
        ("#".repeat(2 << 20), "compose.yaml: it is larger than"),
        (bomb, "once its aliases are expanded"),
    ] {
        let sample = Sample::new(&compose, &[]);
        let outcome = sample.init("");
        assert!(
            outcome.code == 64 && outcome.err.contains(expected),
            "{expected}: {outcome:?}"
        );
        assert!(!outcome.err.contains("hunter2") && !sample.dir().join(FILE).exists());
    }
}

#[test]
fn dockerfile_wins_without_the_flag_and_nothing_is_overwritten() {
    let compose =
        "services:\n  web: { build: ., configs: [site] }\nconfigs:\n  site: { content: a }";
    let sample = Sample::new(compose, &[("Dockerfile", "FROM a")]);
    assert!(sample.init("").err.contains("run `hearth init --compose`"));
    let manifest = sample.read(FILE);
    assert!(manifest.contains("[functions.shop]"));
    assert_eq!(sample.init("--compose").code, 64);
    assert_eq!(sample.read(FILE), manifest);

    fs::remove_file(sample.dir().join(FILE)).unwrap();
    assert_eq!(sample.init("--compose compose.yaml").code, 0);
    assert!(
        sample
            .read(FILE)
            .contains("files.\"/site\" = \"hearth-configs/site\"")
    );
    assert_eq!(sample.read("hearth-configs/site"), "a");
    fs::remove_file(sample.dir().join(FILE)).unwrap();
    assert!(sample.init("--compose").err.contains("site already exists"));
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
            "hearth secret set DB_PASSWORD  # choose a value; the default at compose.yaml:6 is not copied"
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
